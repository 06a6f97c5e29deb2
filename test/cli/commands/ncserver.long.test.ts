import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { NCAgent } from '../../../lib/netcluster/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { freePorts, Script, scriptFile, entryPointUrl, loaderFlags } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { socketFolder } from '../../netcluster/fixtures/channels.js'

t.setTimeout(fileTimeoutMs)

const onLoopback = { listen: '127.0.0.1:0', addr: '239.255.44.54' }

function command(t: Test, ...args: string[]): Script {
  return new Script(t, 'lib/cli/main.ts', ['ncserver', ...args])
}

async function configured(t: Test) {
  const socketdir = await socketFolder(t)
  const path = join(socketdir, 'config.json')
  const write = (channels: object) =>
    writeFile(path, `// channels\n${JSON.stringify({ socketdir, connecttonet: false, channels })}`)
  await write({ control: {}, A: {} })
  return { path, socketdir, write }
}

t.test('prints its channels, and serves them until SIGTERM', async (t) => {
  const { path, socketdir } = await configured(t)
  const script = command(t, path)
  const line = `channels control, A in ${socketdir}; no network`
  t.ok(await script.prints((lines) => lines.includes(line)), script.stderr)
  const agent = new NCAgent({ socketdir })
  await agent.connect('A')
  await agent.disconnect()
  const second = command(t, path)
  t.equal(await second.ended, 1)
  t.match(second.stderr, /^telepathine: .*control\.sock: another server is already listening there\n$/)
  script.child.kill('SIGTERM')
  t.equal(await script.ended, 0)
  t.equal(script.stderr, '')
})

t.test('exits on SIGTERM despite an active timer', async (t) => {
  const { path } = await configured(t)
  const loader = [...loaderFlags, '--import', 'data:text/javascript,setInterval(() => {}, 1000)']
  const script = new Script(t, 'lib/cli/main.ts', ['ncserver', path], {}, [], loader)
  t.ok(await script.prints((lines) => lines.length === 1))
  script.child.kill('SIGTERM')
  t.equal(await script.ended, 0)
})

t.test('exits with code 1 on SIGTERM if a stalled agent has not read all of its messages', async (t) => {
  const { path, socketdir } = await configured(t)
  const script = command(t, path)
  t.ok(await script.prints((lines) => lines.length === 1))
  const program = `
    import { NCAgent } from '${entryPointUrl('telepathine/netcluster')}'
    await new NCAgent({ socketdir: process.argv[2] }).connect('A')
    console.log('connected')`
  const reader = new Script(t, await scriptFile(t, program), [socketdir])
  t.ok(await reader.prints((lines) => lines.length === 1), reader.stderr)
  reader.child.kill('SIGSTOP')
  const [sender, witness] = [new NCAgent({ socketdir }), new NCAgent({ socketdir })]
  await Promise.all([sender.connect('A'), witness.connect('A')])
  const arrived = new Promise((resolve) => witness.on('last', resolve))
  for (let i = 0; i < 100; i++) sender.emit('text', 'x'.repeat(10_000))
  sender.emit('last')
  await arrived
  await Promise.all([sender.disconnect(), witness.disconnect()])
  script.child.kill('SIGTERM')
  t.equal(await script.ended, 1)
  t.match(script.stderr, /^telepathine: up to \d+ messages were lost/)
})

t.test('exits with code 1 on SIGTERM if another server has not acknowledged the last messages', async (t) => {
  const start = async (seeds: string[]) => {
    const socketdir = await socketFolder(t)
    const path = join(socketdir, 'config.json')
    const channels = { control: {}, A: { propagatetonet: true } }
    await writeFile(path, JSON.stringify({ socketdir, channels, seeds, port: await freePorts(1), ...onLoopback }))
    const script = command(t, path)
    t.ok(await script.prints((lines) => lines.length === 1), script.stderr)
    return { script, socketdir, address: script.lines[0]!.split(' ').at(-1)! }
  }
  const frozen = await start([])
  const { script, socketdir } = await start([frozen.address])
  frozen.script.child.kill('SIGSTOP')
  const sender = new NCAgent({ socketdir })
  await sender.connect('A')
  sender.emit('last')
  await sender.disconnect()
  script.child.kill('SIGTERM')
  t.equal(await script.ended, 1, script.stderr)
  t.match(script.stderr, /did not confirm its last writes/)
})

t.test('reloads the configuration on SIGHUP, unless the new configuration is invalid', async (t) => {
  const { path, write } = await configured(t)
  const script = command(t, path)
  t.ok(await script.prints((lines) => lines.length === 1))
  await write({ A: {} })
  script.child.kill('SIGHUP')
  await until(() => script.stderr.includes('\n'))
  t.match(script.stderr, /^telepathine: configuration: option channels must be .* includes control, got "A"\n$/)
  await write({ control: {}, B: {} })
  script.child.kill('SIGHUP')
  t.ok(await script.prints((lines) => lines.length === 2))
  t.match(script.lines[1], /^channels control, B in /)
  script.child.kill('SIGINT')
  t.equal(await script.ended, 0)
})

t.test('reports a malformed config file in one line, and exits with code 1', async (t) => {
  const { path } = await configured(t)
  await writeFile(path, '{ "channels": { "control": {}, } "addr" }')
  const script = command(t, path)
  t.equal(await script.ended, 1)
  t.match(script.stderr, /^telepathine: .*config\.json: .* at 1:\d+\n$/)
})
