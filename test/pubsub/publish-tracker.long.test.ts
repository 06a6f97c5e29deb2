/** Tests short-lived scripts that send an event and then exit. */
import t, { type Test } from 'tap'
import { Telepathine } from '../../lib/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { Script, scriptFile, entryPointUrl } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

t.setTimeout(fileTimeoutMs)

async function runCommand(t: Test, code: string) {
  const server = await new Telepathine(0).start().joined()
  t.teardown(() => server.stop())
  const heard: unknown[] = []
  server.hear('c', (message) => heard.push(message))
  const file = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { pubsub } from '${entryPointUrl('telepathine/pubsub')}'
    const peer = new Telepathine(0, ['${server.name}']).start()
    ${code}
    process.exit()`,
  )
  const script = new Script(t, file)
  t.equal(await script.ended, 0)
  return { heard, stderr: script.stderr }
}

for (const [name, code] of Object.entries({
  'a small message': `await peer.joined(); await pubsub(peer).publish('c', 1)`,
  'a large message': `await peer.joined(); await pubsub(peer).publish('c', Buffer.alloc(30_000))`,
  'a message published before joining': `await pubsub(peer).publish('c', 1)`,
  'an event sent in the last event loop iteration': `await peer.joined(); peer.say('c')`,
  'an event sent before shutdown': `await peer.joined(); peer.say('c'); await peer.stop()`,
})) {
  t.test(`${name} is delivered even though the sender exits immediately`, async (t) => {
    const { heard, stderr } = await runCommand(t, code)
    await until(() => heard.length === 1)
    t.equal(stderr, '')
  })
}

for (const [name, code] of Object.entries({
  'the start': `peer.say('c')`,
  'the join': `await peer.ready(); peer.say('c'); await new Promise(setImmediate)`,
})) {
  t.test(`warns if the process exits with an event that cannot be sent before ${name} of its peer`, async (t) => {
    t.match((await runCommand(t, code)).stderr, /ERR_STOPPED.*is exiting before .* has sent all its events; await/)
  })
}
