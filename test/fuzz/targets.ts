import assert from 'node:assert/strict'
import { defaultConfig } from '../../lib/gossip/config.js'
import { isTableKey } from '../../lib/gossip/state/entry.js'
import type { Gossip } from '../../lib/gossip/gossip.js'
import { TelepathineError } from '../../lib/common/errors.js'
import { offersNetworkKey } from '../../lib/net/auth/client-hello.js'
import { decodeHello, encodeHello } from '../../lib/net/tcp/hello.js'
import { Keyring } from '../../lib/net/auth/keyring.js'
import { DatagramCipher } from '../../lib/net/auth/seal.js'
import { preamble, sniffProtocol, sniffSharedPort } from '../../lib/net/tcp/sniff.js'
import { decodeValue, encodeValue } from '../../lib/common/codec/values.js'
import { writeAttemptFields, CallFlag, createCallMessage, readCall } from '../../lib/work/wire/call-message.js'
import {
  createFrameHeader,
  MessageKind,
  readFrameHeader,
  readMessages,
  createSerialListMessages,
} from '../../lib/work/wire/frame.js'
import { readHeader, splitIntoParts, writeHeader } from '../../lib/socketio/frame.js'
import { MessageAssembler } from '../../lib/socketio/message-assembler.js'
import { decodeMessage, encodeMessage } from '../../lib/socketio/message.js'
import { Cluster } from '../gossip/fixtures/cluster.js'
import { withSum } from '../gossip/fixtures/writer-ids.js'
import { compressedStreams, outOfBoundsStreams, plainStreams, readCompressedStream, readPlainStream } from './frames.js'
import { idHandoff, idHandoffInputs } from './id-handoff.js'
import { inOpenPull, withoutToken, type Framing } from './open-pull.js'
import { loadSavedFile, savedFiles } from './saved-files.js'

/** A parser of untrusted input. */
export interface Target {
  /** Typical inputs, which mutation starts from. */
  readonly seeds: readonly Uint8Array[]
  /**
   * Creates an instance of the parser, which may keep state between inputs. The returned function takes one input, and
   * throws if an invariant is violated.
   */
  readonly make: () => (bytes: Uint8Array) => void
}

const messages = recorded()

/** The parsers of network input and of saved files. */
export const targets: Readonly<Record<string, Target>> = {
  gossip: { seeds: messages, make: () => gossip() },
  pulls: { seeds: messages.flatMap(withoutToken), make: () => gossip(inOpenPull()) },
  ids: { seeds: idHandoffInputs(), make: idHandoff },
  values: { seeds: values(), make: () => readValue },
  frames: { seeds: plainStreams(), make: () => readPlainStream },
  compressed: { seeds: [...compressedStreams(), ...outOfBoundsStreams()], make: () => readCompressedStream },
  hello: { seeds: helloFrames(), make: () => readHello },
  sniff: { seeds: openings(), make: () => readOpening },
  seal: { seeds: [Buffer.from('a message'), Buffer.alloc(200, 7)], make: seal },
  work: { seeds: workFrames(), make: () => readWork },
  socketio: { seeds: socketIOFrames(), make: socketIO },
  persistence: { seeds: savedFiles(), make: () => loadSavedFile },
}

/** Records the messages of a small cluster that exercises the whole protocol. */
function recorded(): Uint8Array[] {
  const cluster = new Cluster({ maxEventBytes: 10_000, tombstoneGraceMs: 1_000 }, 9)
  cluster.keepsMessages = true
  for (let i = 0; i < 4; i++) cluster.add().start(1, cluster.peers.slice(0, 1))
  const [one, other] = [cluster.peers[0]!, cluster.peers[1]!]
  for (let i = 0; i < 30; i++) {
    one.set(`k${i % 7}`, 'x'.repeat(i * 9), i % 3 === 0 ? 200 : undefined)
    other.say(`e${i % 3}`, 'y'.repeat(i))
    if (i % 5 === 0) one.delete(`k${i % 7}`)
    share(other.gossip, `s${i % 4}`, i + 1, cluster.now)
    cluster.run(60)
  }
  // The next peer to join pulls these values, which are large enough that the response is split into two parts.
  for (const bytes of [9_000, 17_000]) other.set(`long${bytes}`, 'z'.repeat(bytes))
  cluster.add().start(1, [one])
  cluster.run(100)
  const late = cluster.add({ maxValueBytes: 100 })
  share(late.gossip, 'own', 1, cluster.now)
  late.start(1, [one])
  cluster.run(100)
  late.gossip.beginLeave(cluster.now, cluster.now + 100)
  late.tick()
  cluster.peers[3]!.leave()
  cluster.run(4_000)
  return cluster.messages.map(({ via, bytes }) => (via === 'datagram' ? bytes.slice(0, -4) : bytes))
}

function share(machine: Gossip, key: string, stamp: number, now: number): void {
  machine.share(machine.tables.open('M', 'map'), key, Uint8Array.of(0, 0, 0, 0, 0, 0, stamp, 0, 1), undefined, now)
}

/**
 * Fuzzes one peer in a cluster of two. Inputs are delivered alternately as TCP frames and as datagrams with a valid
 * checksum.
 */
function gossip(frame: Framing = { wrap: (bytes) => [bytes], sent: () => {} }): (bytes: Uint8Array) => void {
  const limits = { maxEventBytes: 10_000, tombstoneGraceMs: 1_000, maxStateBytes: 100_000, maxPeers: 50 }
  const cluster = Cluster.formed(2, limits, 7)
  const victim = cluster.peers[0]!
  victim.set('mine', 'still')
  share(victim.gossip, 'mine', 1, cluster.now)
  let now = cluster.now
  let turn = 0
  return (bytes) => {
    const { gossip: machine, name } = victim
    const isDatagram = turn++ % 2 === 0
    for (const each of frame.wrap(bytes))
      machine.receive(isDatagram ? withSum(each) : each, isDatagram ? 'datagram' : 'stream', '6.6.6.6:666', now)
    if (turn % 8 === 0) machine.tick((now += 20))
    let sent = 0
    const { sends, notices } = machine.takeEffects()
    for (const { via, parts } of sends) {
      const length = parts.reduce((sum, part) => sum + part.length, 0)
      assert.ok(via === 'stream' || length <= defaultConfig.maxDatagramBytes, `a datagram of ${length} bytes`)
      sent += length
      frame.sent(Buffer.concat(parts))
    }
    assert.ok(sent <= 1 << 20, `${sent} bytes in response to ${bytes.length}`)
    assert.ok(machine.view.peers('all').length <= limits.maxPeers + 1)
    for (const notice of notices) assert.ok(!('peer' in notice) || notice.peer !== name, `${notice.kind} in our name`)
    assert.deepEqual(
      machine.view.keys(name, now).filter((key) => !isTableKey(key)),
      ['mine'],
    )
    assert.equal(Buffer.from(machine.view.get(name, 'mine', now)?.value ?? []).toString(), 'still')
  }
}

function values(): Uint8Array[] {
  const deep: unknown[] = []
  for (let i = 0, at = deep; i < 90; i++) at.push((at = [] as unknown[]))
  return [
    null,
    'text',
    'ä€𝄞',
    1.5,
    -70_000,
    2n ** 90n,
    true,
    undefined,
    new Date(1e12),
    /a+/gi,
    new TypeError('no'),
    deep,
    Buffer.from('bytes'),
    new Float64Array([1, 2]),
    new BigInt64Array(1),
    new DataView(new ArrayBuffer(3)),
    { a: 1, __proto__x: [1, 2, { b: null }] },
    new Map<unknown, unknown>([
      ['k', 1],
      [{ x: 1 }, new Set([1, 'a'])],
    ]),
  ].map((value) => Uint8Array.from(encodeValue(value, 10_000)))
}

function readValue(bytes: Uint8Array): void {
  let value: unknown
  try {
    value = decodeValue(bytes)
  } catch (error) {
    assert.ok(error instanceof TelepathineError && error.code === 'ERR_VALUE', String(error))
    return
  }
  assert.equal(({} as Record<string, unknown>)['polluted'], undefined)
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) {
    const prototype: unknown = Object.getPrototypeOf(value)
    assert.ok(prototype === Object.prototype || typeof (prototype as object).constructor === 'function')
  }
}

function socketIOFrames(): Uint8Array[] {
  const head = writeHeader({ sender: 1, receiver: 0, acknowledged: 0, first: 1 })
  const start = splitIntoParts(encodeMessage([0, [['uid', 'group']]]), 'start')
  const message = splitIntoParts(encodeMessage([3, 'uid', [2, ['event', 'data'], [], [], {}]]))
  const [large = head] = splitIntoParts(encodeMessage([3, 'uid', 'x'.repeat(50_000)]))
  return [Buffer.concat([head, ...start, ...message]), Buffer.concat([head, ...start, large]), head]
}

/**
 * Checks that the Socket.IO message assembler respects its size limit, and that each message either decodes to an array
 * or is rejected.
 */
function socketIO(): (bytes: Uint8Array) => void {
  const inbox = new MessageAssembler(200_000, (message) => {
    assert.ok(message.length <= 200_000)
    const fields = decodeMessage(message)
    assert.ok(fields === undefined || Array.isArray(fields))
  })
  return (bytes) => {
    const frame = Buffer.from(bytes)
    const head = readHeader(frame)
    if (head !== undefined) inbox.addFrame(head.first, frame)
  }
}

/** Returns a hello message for each value of `compress`, and one more with a raw `compress` byte appended. */
function helloFrames(): Uint8Array[] {
  const hello = { instance: '00112233445566ff', serial: 7, cluster: 'test', name: '127.0.0.1:9000' }
  const frameOf = (compress?: boolean): Uint8Array => encodeHello({ ...hello, compress }).subarray(preamble.length + 4)
  return [frameOf(), frameOf(true), frameOf(false), Uint8Array.of(...frameOf(), 2)]
}

function readHello(bytes: Uint8Array): void {
  const hello = decodeHello(bytes)
  if ('code' in hello) return
  assert.deepEqual(decodeHello(encodeHello(hello).subarray(preamble.length + 4)), hello)
}

function openings(): Uint8Array[] {
  const texts = ['GET / HTTP/1.1\r\n', 'POST /x', 'PRI * HTTP/2.0', 'OPTIONS * ', 'SSH-2.0-x']
  return [preamble, Uint8Array.of(0x16, 3, 1, 2, 0, 1), clientHello(), ...texts.map((text) => Buffer.from(text))]
}

/** Returns a minimal TLS ClientHello that offers a PSK identity, as a peer with a network key does. */
function clientHello(): Uint8Array {
  const identity = Buffer.from('\0\x0e\0\b0123abcd\0\0\0\0')
  const extensions = Buffer.concat([Buffer.from([0, 41, 0, identity.length]), identity])
  const body = Buffer.concat([Buffer.alloc(34), Buffer.from([0, 0, 2, 19, 1, 1, 0, 0, extensions.length]), extensions])
  return Buffer.concat([Buffer.from([0x16, 3, 1, 0, body.length + 4, 1, 0, 0, body.length]), body])
}

/**
 * Checks that protocol detection reaches a result within eight bytes (or one TLS record on a shared port), and that
 * additional bytes never change the result.
 */
function readOpening(bytes: Uint8Array): void {
  const read = (find: (bytes: Uint8Array) => string | undefined): string | undefined => {
    let verdict: string | undefined
    for (let length = 0; length <= bytes.length; length++) {
      const now = find(bytes.subarray(0, length))
      assert.ok(verdict === undefined || now === verdict, `${verdict} became ${now}`)
      verdict = now
    }
    return verdict
  }
  assert.ok(bytes.length < 8 || read(sniffProtocol) !== undefined)
  assert.ok(bytes.length < 20_000 || read((part) => sniffSharedPort(part, offersNetworkKey)) !== undefined)
}

/**
 * Encrypts the input, and checks that corrupted, truncated and replayed copies are rejected, while the original
 * decrypts once.
 */
function seal(): (bytes: Uint8Array) => void {
  const ring = new Keyring(['a key for fuzzing only'], 'fuzz')
  const [ours, theirs] = [new DatagramCipher(ring), new DatagramCipher(ring)]
  return (bytes) => {
    assert.ok('code' in ours.open(bytes))
    const sealed = theirs.seal([bytes])
    const at = (bytes[0] ?? 0) % sealed.length
    const changed = Buffer.from(sealed)
    changed[at]! ^= (bytes[1] ?? 0) | 1
    assert.ok('code' in ours.open(changed))
    assert.ok('code' in ours.open(sealed.subarray(0, at)))
    assert.deepEqual(Buffer.from(ours.open(sealed) as Uint8Array), Buffer.from(bytes))
    assert.deepEqual(ours.open(sealed), { code: 'security:replay', reason: 'replayed' })
  }
}

function workFrames(): Uint8Array[] {
  const text = (value: string): Buffer => Buffer.from(value)
  const call = createCallMessage(0, text('service'), undefined, text('input'))
  writeAttemptFields(call, 1, 0, 1_000)
  const keyed = createCallMessage(CallFlag.keyed, text('s'), text('key'), undefined)
  writeAttemptFields(keyed, 2, 0, 1_000)
  const traced = createCallMessage(
    CallFlag.traced | CallFlag.keyed,
    text('s'),
    text('k'),
    text('input'),
    new Uint8Array(30),
  )
  const serials = createSerialListMessages(MessageKind.call, [{ serial: 1 }, { serial: 2 }])
  return [Buffer.concat([createFrameHeader(1, 2), call, keyed, traced, ...serials])]
}

function readWork(bytes: Uint8Array): void {
  const frame = Buffer.from(bytes)
  if (readFrameHeader(frame) === undefined) return
  let read = 0
  readMessages(frame, ({ at, end }) => {
    assert.ok(at <= end && end <= frame.length)
    const call = readCall(frame, at, end)
    assert.ok(call === undefined || (call.inputAt <= end && call.service.length > 0))
    return ++read < 10_000
  })
}
