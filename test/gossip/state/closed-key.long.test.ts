import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'

for (const host of ['127.0.0.1', 'localhost']) {
  t.test(`a peer joins through a seed at ${host} that has closed its port`, async (t) => {
    const seed = await new Telepathine(0).start().joined()
    const newcomer = new Telepathine(0, [`${host}:${seed.port}`])
    t.teardown(() => Promise.all([seed.stop(), newcomer.stop()]))
    seed.map('settings').set('mode', 'chosen')
    await getPeerPort(seed).stopListening()
    await newcomer.start().joined()
    t.strictSame(
      [newcomer.map('settings').get('mode'), newcomer.isComplete, newcomer.isFounder],
      ['chosen', true, false],
    )
  })
}
