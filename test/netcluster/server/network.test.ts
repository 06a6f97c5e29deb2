import t, { type Test } from 'tap'
import type { NCConfig, NCServer } from '../../../lib/netcluster/index.js'
import { Telepathine, TelepathineError } from '../../../lib/index.js'
import { long } from '../../fixtures/long.js'
import { withAddresses, withoutInterfaces } from '../../fixtures/machine.js'
import { freePorts } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { type TestAgent, on, serve } from '../fixtures/channels.js'

const channels = {
  A: { propagatetonet: true, propagatetochannels: '.*' },
  B: { propagatetochannels: '.*' },
  C: { propagatetonet: true },
}

/** Starts a server with networking on loopback. By default, it gets its own multicast port. */
async function inNetwork(t: Test, more: Partial<NCConfig> = {}): Promise<NCServer> {
  return serve(t, channels, {
    connecttonet: true,
    listen: '127.0.0.1:0',
    port: await freePorts(1),
    addr: '239.255.44.54',
    ...more,
  })
}

/** Waits until messages from one agent reach the other. */
async function connected(from: TestAgent, to: TestAgent): Promise<void> {
  await until(() => {
    from.agent.emit('ping')
    return to.packets.some(({ event }) => event === 'ping')
  })
  from.agent.emit('ready')
  await to.before('ready')
  from.packets.length = 0
  to.packets.length = 0
}

t.test("starts on loopback and warns if network interfaces can't be listed", async (t) => {
  withoutInterfaces(t)
  const warnings = await captureWarnings(async () => {
    const multicast = { port: await freePorts(1), addr: '239.255.44.54' }
    const server = await serve(t, channels, { connecttonet: true, network: 'a key for all servers', ...multicast })
    t.match(server.address, /^127\.0\.0\.1:/)
  })
  t.match(warnings, [/cannot list .* listens on 127\.0\.0\.1: set listen/])
})

t.test('starts on loopback while its machine is offline, although a seed is on another machine', async (t) => {
  withAddresses(t)
  const settings = { port: await freePorts(1), addr: '239.255.44.54', seeds: ['192.0.2.1:9000'] }
  const server = await serve(t, channels, { connecttonet: true, network: 'a key for all servers', ...settings })
  t.match(server.address, /^127\.0\.0\.1:/)
})

t.test("messages reach other servers once, follow their channel's rules and never loop back", async (t) => {
  const one = await inNetwork(t)
  const two = await inNetwork(t, { seeds: [one.address ?? ''] })
  const three = await inNetwork(t, { seeds: [one.address ?? '', two.address ?? ''] })
  const agents = new Map<string, TestAgent>()
  for (const [name, server] of Object.entries({ one, two, three })) {
    for (const channel of ['A', 'B', 'C', 'control']) agents.set(`${name} ${channel}`, await on(t, server, channel))
  }
  const A = agents.get('one A')!
  await connected(A, agents.get('two A')!)
  await connected(A, agents.get('three A')!)
  for (let i = 0; i < 20; i++) A.agent.emit(`a${i}`)
  agents.get('one B')!.agent.emit('b')
  agents.get('one C')!.agent.emit('c')
  A.agent.emit('end')
  for (const listener of agents.values()) if (!listener.agent.channel?.match(/^c/)) await listener.before('end')
  for (const name of ['two C', 'three C']) await agents.get(name)!.before('c')
  // Any message that looped back from another server would arrive before these markers.
  for (const name of ['two A', 'three A']) {
    agents.get(name)!.agent.emit(`fence ${name}`)
    await A.before(`fence ${name}`)
  }
  const events = ({ packets }: TestAgent) => packets.map(({ event }) => event).filter(isOurs)
  const heard = new Map([...agents].map(([name, listener]) => [name, events(listener)]))
  const sent = Array.from({ length: 20 }, (_, i) => `a${i}`).concat('end')
  for (const name of ['two A', 'two B', 'three A', 'three B']) t.strictSame(heard.get(name), sent, name)
  for (const name of ['one A', 'one C'])
    t.strictSame(
      heard.get(name)?.filter((event) => /^[ae]/.test(event)),
      sent,
      name,
    )
  for (const name of ['two C', 'three C']) t.strictSame(heard.get(name)?.toSorted(), [...sent, 'c'].sort(), name)
  for (const name of ['one A', 'one C']) t.equal(heard.get(name)?.filter((event) => event === 'b').length, 1, name)
  for (const name of ['one', 'two', 'three']) t.strictSame(heard.get(`${name} control`), [], `${name} control`)
})

function isOurs(event: string): boolean {
  return !/^(ping|ready|fence)/.test(event)
}

t.test('servers discover each other by multicast', async (t) => {
  const port = await freePorts(1)
  const one = await inNetwork(t, { port })
  const warned = new Promise<Error>((resolve) => one.once('error', resolve))
  const two = await inNetwork(t, { port })
  const other = await inNetwork(t, { port, cluster: 'another' })
  const [A, B, C] = [await on(t, one, 'A'), await on(t, two, 'A'), await on(t, other, 'A')]
  const met = connected(A, B).then(() => 'met')
  const how = await Promise.race([met, warned])
  if (how instanceof Error) {
    t.pass('skipped', { skip: `multicast is unavailable: ${how.message}` })
    return
  }
  C.agent.emit('mine')
  t.strictSame(
    C.packets.map(({ event }) => event),
    ['mine'],
    'clusters do not mix',
  )
})

t.test("agents don't receive messages sent before their server started", async (t) => {
  const one = await inNetwork(t)
  const two = await inNetwork(t, { seeds: [one.address ?? ''] })
  const [A, first] = [await on(t, one, 'A'), await on(t, two, 'A')]
  await connected(A, first)
  A.agent.emit('old')
  await first.before('old')
  await two.stop()
  const again = await inNetwork(t, { seeds: [one.address ?? ''] })
  const second = await on(t, again, 'A')
  A.agent.emit('new')
  t.strictSame(await second.before('new'), [])
})

t.test('start() waits until the seed server is connected, so that no later message is missed', async (t) => {
  const one = await inNetwork(t)
  const A = await on(t, one, 'A')
  const two = await inNetwork(t, { seeds: [one.address ?? ''] })
  const B = await on(t, two, 'A')
  A.agent.emit('there')
  B.agent.emit('back')
  t.ok(await B.before('there'))
  t.ok(await A.before('back'))
})

long('multi-megabyte messages reach other servers', async (t) => {
  const one = await inNetwork(t)
  const two = await inNetwork(t, { seeds: [one.address ?? ''] })
  const [A, B] = [await on(t, one, 'A'), await on(t, two, 'A')]
  A.agent.emit('large', 'x'.repeat(1_000_000))
  A.agent.emit('largest', Buffer.alloc(8 << (20 - 1)))
  A.agent.emit('end')
  t.strictSame(await B.before('end'), ['A:large', 'A:largest'])
  t.equal(String(B.packets[0]?.data).length, 1_000_000)
})

t.test('ignores invalid messages from a peer, and never forwards them to the control channel', async (t) => {
  const one = await inNetwork(t)
  const two = await inNetwork(t, { seeds: [one.address ?? ''] })
  const [A, B, control] = [await on(t, one, 'A'), await on(t, two, 'A'), await on(t, two, 'control')]
  const peer = await new Telepathine(0, [one.address ?? ''], { cluster: 'netcluster' }).start().ready()
  t.teardown(() => peer.stop())
  const none = [null, 7, {}, { id: 1 }]
  for (const session of none) peer.set('netcluster:session', session)
  peer.set('netcluster:session', { id: 'hostile' })
  const { encodeFrames } = await import('../../../lib/netcluster/server/message-batch.js')
  const { encodeHeader } = await import('../../../lib/netcluster/packet.js')
  const request = Buffer.concat([encodeHeader('control', 'nc-control-showconfig', false), Buffer.of(0xc0)])
  const nowhere = Buffer.concat([encodeHeader('nowhere', 'log', false), Buffer.of(0xc0)])
  const undecodable = Buffer.concat([encodeHeader('A', 'undecodable', false), Buffer.of(0xc1)])
  for (const batch of [
    null,
    'text',
    Buffer.from('garbage'),
    ...[request, nowhere, undecodable].map((frame) => Buffer.concat(encodeFrames([frame]))),
  ])
    peer.say('netcluster:batch', batch)
  peer.set('netcluster:welcomed:x', { id: 7 })
  const last = Buffer.concat([encodeHeader('A', 'last', false), Buffer.of(0xc0)])
  const warnings: Error[] = []
  B.agent.events.on('error', (error) => warnings.push(error))
  A.agent.events.on('error', () => undefined)
  peer.say('netcluster:batch', Buffer.concat(encodeFrames([last])))
  t.strictSame(await B.before('last'), [])
  t.match(warnings, [{ code: 'ERR_VALUE' }], 'data that cannot be decoded is reported by the receiving agent')
  t.strictSame(control.packets, [])
  A.agent.emit('end')
  await B.before('end')
})

t.test('only servers that share a network key can connect', async (t) => {
  const port = await freePorts(1)
  const [key, other] = ['a key of sixteen characters', 'another of sixteen characters']
  const one = await inNetwork(t, { port, network: key })
  const stranger = await inNetwork(t, { port, seeds: [one.address ?? ''], network: other })
  const open = await inNetwork(t, { port, seeds: [one.address ?? ''] })
  const two = await inNetwork(t, { port, seeds: [one.address ?? ''], network: [key, 'a third of sixteen characters'] })
  const [A, B] = [await on(t, one, 'A'), await on(t, two, 'A')]
  const outside = [await on(t, stranger, 'A'), await on(t, open, 'A')]
  for (const { agent } of outside) agent.emit('intruder')
  A.agent.emit('end')
  t.strictSame(await B.before('end'), [])
  t.strictSame(
    outside.flatMap(({ packets }) => packets.map(({ event }) => event)),
    ['intruder', 'intruder'],
  )
})

t.test('rejects an invalid network key', async (t) => {
  await t.rejects(inNetwork(t, { network: 'short' }), { code: 'ERR_OPTION', message: /network/ })
})

t.test('reload() applies new network settings, and keeps the old ones if it fails', async (t) => {
  const one = await inNetwork(t)
  const two = await inNetwork(t, { seeds: [one.address ?? ''] })
  const [A, B] = [await on(t, one, 'A'), await on(t, two, 'A')]
  await connected(A, B)
  const { config, address } = two
  await t.rejects(two.reload({ ...config, network: 'short' }), { code: 'ERR_OPTION' })
  await t.rejects(two.reload({ ...config, listen: '0.0.0.0:0' }), { code: 'ERR_OPTION' })
  t.equal(two.address, address)
  await t.rejects(two.reload({ ...config, listen: one.address ?? '' }), { code: 'EADDRINUSE' })
  await connected(A, B)
  await two.reload({ ...config, connecttonet: false })
  t.equal(two.address, undefined)
  await two.reload({ ...config, seeds: [one.address ?? ''], cluster: 'netcluster' })
  await connected(A, B)
})

/**
 * Intercepts `say()` calls for the event `name` on all peers. The event is dropped if `intercept` returns true, and
 * sent otherwise.
 */
function interceptSay(t: Test, name: string, intercept: () => boolean): void {
  const say = Reflect.get(Telepathine.prototype, 'say')
  t.teardown(() => void (Telepathine.prototype.say = say))
  Telepathine.prototype.say = function (event, ...rest) {
    return (event === name && intercept()) || say.call(this, event, ...rest)
  }
}

t.test('a server reports how many messages it missed, rather than how many batches', async (t) => {
  const one = await inNetwork(t)
  const A = await on(t, one, 'A')
  A.agent.emit('before the other server')
  const two = await inNetwork(t, { seeds: [one.address ?? ''] })
  const B = await on(t, two, 'A')
  await connected(A, B)
  const reports: string[] = []
  two.on('error', ({ message }) => reports.push(message))
  let dropped = 0
  interceptSay(t, 'netcluster:batch', () => dropped++ === 0)
  for (let i = 0; i < 1_000; i++) A.agent.emit('n')
  await until(() => dropped > 0)
  A.agent.emit('end')
  t.strictSame(await B.before('end'), [])
  await until(() => reports.length > 0)
  t.strictSame(reports, [`missed 1000 messages from the server ${one.address}`])
})

t.test("an overloaded server retries its welcome message, and reports messages it couldn't send", async (t) => {
  const one = await inNetwork(t)
  const reports: string[] = []
  one.on('error', ({ message }) => reports.push(message))
  let isOverloaded = true
  const overload = (): boolean => {
    if (isOverloaded) throw new TelepathineError('ERR_OVERLOAD', 'too much waits')
    return false
  }
  let welcomes = 0
  const set = Reflect.get(Telepathine.prototype, 'set')
  t.teardown(() => void (Telepathine.prototype.set = set))
  Telepathine.prototype.set = function (key, ...rest) {
    if (key.startsWith('netcluster:welcomed:') && ++welcomes > 0) overload()
    return set.call(this, key, ...rest)
  }
  const other = await new Telepathine(0, [one.address ?? ''], { cluster: 'netcluster' }).start().ready()
  t.teardown(() => other.stop())
  const welcomed: unknown[] = []
  other.know('netcluster:welcomed:*', (_, welcome) => welcomed.push(welcome))
  other.set('netcluster:session', { id: 'other' })
  await until(() => welcomes > 0)
  isOverloaded = false
  await until(() => welcomed.length > 0)
  t.strictSame(welcomed, [['other', 0]])

  const { agent } = await on(t, one, 'A')
  interceptSay(t, 'netcluster:batch', overload)
  isOverloaded = true
  for (let i = 0; i < 3; i++) agent.emit('n')
  await agent.disconnect()
  await one.stop()
  t.strictSame(
    reports.filter((report) => /messages/.test(report)),
    ['3 messages were not sent to the network'],
  )
})
