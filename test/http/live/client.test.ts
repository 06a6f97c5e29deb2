import { EventEmitter } from 'node:events'
import t from 'tap'
import type { WebSocket } from 'ws'
import { LiveClient } from '../../../lib/http/live/client.js'
import { LiveCloseCode, type LiveMessage, type LiveSnapshot } from '../../../lib/http/live/protocol.js'
import { ActivityStream } from '../../../lib/http/live/activity.js'
import { fakePort } from './fixtures/port.js'
import { resultOf } from './fixtures/steps.js'

/** A fake WebSocket that records sent messages. Tests set `bufferedAmount` to simulate a backlog. */
class FakeSocket extends EventEmitter {
  bufferedAmount = 0
  readonly sent: LiveMessage[] = []
  readonly closed: (number | 'terminated')[] = []
  reason = ''
  pings = 0

  send(text: string): void {
    this.sent.push(JSON.parse(text) as LiveMessage)
  }

  close(code: number, reason: string): void {
    this.reason = reason
    this.closed.push(code)
  }

  terminate(): void {
    this.closed.push('terminated')
    this.emit('close')
  }

  ping(): void {
    this.pings++
  }

  says(request: object): void {
    this.emit('message', Buffer.from(JSON.stringify(request)), false)
  }
}

/** Stubs for `hear` and `know` that never call their listeners. */
const silent = { hear: () => () => undefined, know: () => () => undefined }

/** Creates a client with a fake socket and a fake clock. */
function clientFor() {
  const socket = new FakeSocket()
  const fake = fakePort()
  const closed: LiveClient[] = []
  const client = new LiveClient(socket as unknown as WebSocket, {
    port: fake.port,
    activity: new ActivityStream(Object.assign(fake.port, { peer: Object.assign(new EventEmitter(), silent) })),
    authorize: () => true,
    onReady: () => undefined,
    onClose: (client) => void closed.push(client),
  })
  const snapshot = (mayWrite: boolean) => ({ type: 'snapshot', self: { mayWrite } }) as unknown as LiveSnapshot
  const update = (at: number, between?: () => void) => resultOf(client.update({ missed: at }, at, snapshot), between)
  return { socket, client, fake, closed, update }
}

const hello = { type: 'hello', version: 1 }

t.test('a client gets a snapshot first, then deltas', async (t) => {
  const { socket, update } = clientFor()
  update(1)
  t.strictSame(socket.sent, [], 'nothing before hello')
  socket.says(hello)
  update(2)
  update(3)
  t.match(socket.sent, [
    { type: 'snapshot', self: { mayWrite: true } },
    { type: 'delta', at: 3, missed: 3 },
  ])
  t.equal(socket.sent.length, 2)
})

t.test('a client with a large backlog skips deltas, and gets a new snapshot when it catches up', async (t) => {
  const { socket, update } = clientFor()
  socket.says(hello)
  update(1)
  socket.bufferedAmount = 2 << 20
  update(2)
  update(3)
  t.equal(socket.sent.length, 1)
  socket.bufferedAmount = 0
  update(4)
  update(5)
  t.strictSame(
    socket.sent.map(({ type }) => type),
    ['snapshot', 'snapshot', 'delta'],
  )
})

t.test('restartSearch() sends the client a fresh set of key search results', async (t) => {
  const { socket, client, update } = clientFor()
  socket.says({ ...hello, want: { keys: {} } })
  const found = () => socket.sent.filter((message) => message.type === 'delta' && message.keys?.found).length
  update(1)
  update(2)
  t.equal(found(), 1)
  client.restartSearch()
  update(3)
  t.equal(found(), 2)
})

t.test('a client gets no search results after it cancels the search or disconnects', async (t) => {
  const ends = [
    (socket: FakeSocket) => socket.says({ type: 'want', want: { keys: null } }),
    (socket: FakeSocket) => socket.terminate(),
  ]
  for (const end of ends) {
    const { socket, update } = clientFor()
    socket.says({ ...hello, want: { keys: {} } })
    update(1, () => end(socket))
    t.strictSame(
      socket.sent.map(({ type }) => type),
      ['snapshot'],
    )
  }
})

t.test('a client is disconnected after 30 s with a large backlog', async (t) => {
  const { socket, fake, update, closed } = clientFor()
  socket.says(hello)
  socket.bufferedAmount = 2 << 20
  update(1)
  fake.pass(29_000)
  update(2)
  t.strictSame(socket.closed, [])
  fake.pass(2_000)
  update(3)
  t.strictSame(socket.closed, [LiveCloseCode.slow, 'terminated'])
  t.equal(closed.length, 1)
})

t.test('a client that sends no hello message is disconnected after 10 s', async (t) => {
  const { socket, fake } = clientFor()
  fake.pass(10_000)
  t.strictSame(socket.closed, [LiveCloseCode.timeout])
  const polite = clientFor()
  polite.socket.says(hello)
  polite.fake.pass(60_000)
  t.strictSame(polite.socket.closed, [])
})

t.test('a client that does not respond to a ping is disconnected', async (t) => {
  const { socket, client } = clientFor()
  t.equal(client.ping(), true)
  socket.emit('pong')
  t.equal(client.ping(), true)
  t.equal(client.ping(), false)
  t.strictSame([socket.pings, socket.closed], [2, ['terminated']])
})

t.test('an unknown or invalid field closes the connection with a reason that fits in a close frame', async (t) => {
  for (const [fields, reason] of [
    [{ wants: {} }, /^unknown option wants: the nearest known is want$/],
    [{ token: 12_345_678 }, /^option token must be a string, got a value of type number$/],
    [{ want: { key: {} } }, /^unknown option want.key: the nearest known is want.keys$/],
    [{ want: { keys: ['a'] } }, /^option want.keys must be an object, got an array/],
    [{ want: { stream: { kind: 'say' } } }, /^unknown option want.stream.kind:/],
    [{ want: { ['€'.repeat(100)]: 1 } }, /^unknown option want.€{34}$/],
  ] as const) {
    const { socket } = clientFor()
    socket.says({ ...hello, ...fields })
    t.match(socket, { closed: [LiveCloseCode.badRequest], reason })
  }
  const { socket, client } = clientFor()
  socket.says({ ...hello, token: null, want: null })
  t.ok(client.isOpen, 'null selects the default')
})

t.test('invalid messages close the connection', async (t) => {
  const keys = (value: unknown) => ({ type: 'want', want: { keys: value } })
  const stream = (value: unknown) => ({ type: 'want', want: { stream: value } })
  const nonsense = [
    {},
    { type: 'x' },
    { type: 'want' },
    { type: 'want', want: 1 },
    hello,
    keys(1),
    keys({ text: 1 }),
    keys({ peer: {} }),
    keys({ text: 'x'.repeat(2_000) }),
    stream('x'),
    stream({ kinds: 'say' }),
    stream({ kinds: ['say', 'nothing'] }),
  ]
  for (const said of nonsense) {
    const { socket } = clientFor()
    socket.says(hello)
    socket.says(said)
    t.strictSame(socket.closed, [LiveCloseCode.badRequest], JSON.stringify(said).slice(0, 60))
  }
  for (const raw of ['', '{', 'null', '[]', '1']) {
    const { socket } = clientFor()
    socket.emit('message', Buffer.from(raw), false)
    t.strictSame(socket.closed, [LiveCloseCode.badRequest], raw)
  }
  const { socket, update } = clientFor()
  socket.emit('message', Buffer.from(JSON.stringify(hello)), true)
  t.strictSame(socket.closed, [LiveCloseCode.badRequest], 'binary')
  socket.says(hello)
  update(1)
  t.strictSame([socket.sent, socket.closed.length], [[], 1], 'messages after the close are ignored')
  const well = clientFor()
  well.socket.says(hello)
  for (const said of [keys(null), keys({}), keys({ text: null }), stream({ kinds: [] }), stream(null)])
    well.socket.says(said)
  t.strictSame(well.socket.closed, [])
})
