/**
 * Tests netcluster servers on two machines, simulated by two connected network namespaces. The agents run in this
 * process, because Unix sockets work across network namespaces.
 */
import { execFileSync, spawn } from 'node:child_process'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { NCAgent } from '../../lib/netcluster/index.js'
import { projectRoot, loaderFlags } from '../fixtures/script.js'
import { TestAgent, socketFolder } from '../netcluster/fixtures/channels.js'
import { until } from '../fixtures/until.js'

const names = [`nc${process.pid}a`, `nc${process.pid}b`]

function ip(...args: string[]): string {
  return execFileSync('ip', args, { stdio: 'pipe', encoding: 'utf8' })
}

/**
 * Creates two network namespaces with the addresses 10.254.44.1 and 10.254.44.2. Returns the error message if this
 * machine doesn't allow it.
 */
function wire(t: Test): string | undefined {
  try {
    for (const name of names) {
      ip('netns', 'add', name)
      t.teardown(() => ip('netns', 'del', name))
    }
    ip('link', 'add', names[0]!, 'netns', names[0]!, 'type', 'veth', 'peer', 'name', names[1]!, 'netns', names[1]!)
    for (const [i, name] of names.entries()) {
      ip('-n', name, 'addr', 'add', `10.254.44.${i + 1}/24`, 'dev', name)
      ip('-n', name, 'link', 'set', 'lo', 'up')
      ip('-n', name, 'link', 'set', name, 'up')
    }
    return undefined
  } catch (error) {
    return String((error as { stderr?: unknown }).stderr ?? error).trim()
  }
}

/** Starts a server in a namespace, and connects an agent to each of its channels. */
async function machine(t: Test, name: string, config: object): Promise<Map<string, TestAgent>> {
  const socketdir = await socketFolder(t)
  const channels = { control: {}, A: { propagatetonet: true }, B: {} }
  const path = join(socketdir, 'config.json')
  await writeFile(path, JSON.stringify({ socketdir, dumpnet: false, channels, ...config }))
  const node = [process.execPath, ...loaderFlags, 'lib/cli/main.ts', 'ncserver', path]
  const server = spawn('ip', ['netns', 'exec', name, ...node], {
    cwd: projectRoot,
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  const ended = new Promise((resolve) => server.once('close', resolve))
  t.teardown(async () => {
    server.kill('SIGTERM')
    await ended
  })
  let printed = ''
  server.stdout.on('data', (text: Buffer) => (printed += String(text)))
  await until(() => /network at 10\.254\.44\.[12]:\d+/.test(printed))
  const ears = new Map<string, TestAgent>()
  for (const channel of Object.keys(channels)) {
    const agent = new NCAgent({ socketdir })
    t.teardown(() => agent.disconnect())
    await agent.connect(channel)
    ears.set(channel, new TestAgent(agent))
  }
  return ears
}

t.test('servers on two machines find each other by multicast and forward only the configured channels', async (t) => {
  const refusal = wire(t)
  if (refusal !== undefined) {
    t.pass('skipped', { skip: `network namespaces are unavailable: ${refusal}` })
    return
  }
  for (const name of names) await until(() => ip('-n', name, 'link', 'show', name).includes('state UP'))
  const [one, two] = await Promise.all(names.map((name) => machine(t, name, { network: 'a key for both machines' })))
  const [from, to] = [one!.get('A')!, two!.get('A')!]
  await until(() => {
    from.agent.emit('ping')
    return to.packets.some(({ event }) => event === 'ping')
  })
  one!.get('B')!.agent.emit('never')
  for (let i = 0; i < 1_000; i++) from.agent.emit('n', i)
  from.agent.emit('end')
  await to.before('end')
  const heard = to.packets.filter(({ event }) => event === 'n').map(({ data }) => data)
  t.strictSame(
    heard,
    Array.from({ length: 1_000 }, (_, i) => i),
    'each once, in order',
  )
  to.agent.emit('back')
  await from.before('back')
  t.strictSame(two!.get('B')!.packets, [])
  t.strictSame(two!.get('control')!.packets, [])
  t.equal(from.packets.filter(({ event }) => event === 'end').length, 1, 'its own, in memory; nothing came back')
})
