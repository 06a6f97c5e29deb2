import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'

t.test('errors name a peer that was never started', async (t) => {
  const work = new Dispatcher(new Telepathine(4711))
  await t.rejects(work.request('price'), { code: 'ERR_STOPPED', message: /^127\.0\.0\.1:4711 does not run/ })
  await t.rejects(work.enqueue('mail'), { code: 'ERR_OPTION', message: /^127\.0\.0\.1:4711 has no queue/ })
})
