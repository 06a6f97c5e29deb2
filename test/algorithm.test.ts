import t from 'tap'
import { defaultConfig } from '../lib/gossip/config.js'
import type { Notice } from '../lib/gossip/effects.js'
import { Kind as RecordKind } from '../lib/gossip/state/entry.js'
import { Gossip } from '../lib/gossip/gossip.js'
import { Message } from '../lib/gossip/wire/message.js'
import { seededRandom } from '../lib/common/pure/random.js'
import { decodeHello, encodeHello } from '../lib/net/tcp/hello.js'
import { HybridLogicalClock, stampBytes } from '../lib/peer/hybrid-logical-clock.js'
import { decodeValue, encodeValue } from '../lib/common/codec/values.js'
import { writeAttemptFields, createCallMessage } from '../lib/work/wire/call-message.js'
import { createFrameHeader, toWireIncarnation, MessageKind, createReplyMessage } from '../lib/work/wire/frame.js'
import { runExchange } from './fixtures/exchange.js'
import { readPage } from './fixtures/markdown.js'

const began = 1_700_000_000_000
const names = ['10.0.0.1:9000', '10.0.0.2:9000'] as const

interface Sent {
  readonly via: 'datagram' | 'stream'
  readonly bytes: Buffer
}

/**
 * The gossip configuration of a peer with default options. The value size limit leaves room for the timestamp that is
 * stored with each value.
 */
const config = { ...defaultConfig, maxValueBytes: defaultConfig.maxValueBytes + stampBytes }

/** Two peers that connect to each other, with methods that capture their messages. */
class Pair {
  readonly a = new Gossip(config, seededRandom(1))
  readonly b = new Gossip(config, seededRandom(2))
  readonly notices: Notice[] = []
  now = 0

  constructor() {
    this.a.start(names[0], began, this.now, { hasNewPort: true })
    this.b.start(names[1], began + 1, this.now)
    this.b.seeds.add(names[0])
  }

  /** Runs both peers until they stop sending, and returns the messages. */
  settle(): Sent[] {
    const sent: Sent[] = []
    for (let before = -1; before < sent.length;) {
      before = sent.length
      for (const [from, to, name] of [
        [this.a, this.b, names[0]],
        [this.b, this.a, names[1]],
      ] as const) {
        from.tick(this.now)
        const { sends, notices } = from.takeEffects()
        if (from === this.b) this.notices.push(...notices)
        for (const { via, parts } of sends) {
          const bytes = Buffer.concat(parts)
          sent.push({ via, bytes })
          to.receive(bytes, via, name, this.now)
        }
      }
    }
    return sent
  }

  /** Advances the clock, and returns the messages sent. */
  pass(ms: number): Sent[] {
    const sent: Sent[] = []
    for (const until = this.now + ms; this.now < until; this.now += 10) sent.push(...this.settle())
    return sent
  }
}

function stamped(value: unknown): Uint8Array {
  const bytes = Uint8Array.from(encodeValue(value, 1_000, stampBytes))
  new HybridLogicalClock(() => began).write(bytes)
  return bytes
}

/** The bytes of each hex block in ALGORITHM.md, without the annotations that follow them on each line. */
const shown = readPage('ALGORITHM.md')
  .blocks.filter(({ language }) => language === 'hex')
  .map(({ code }) => {
    const begins = code.split('\n').map((line) => /^(?:[\da-f]{2,} )*[\da-f]{2,}(?= )/.exec(line)?.[0] ?? '')
    return begins.join('').replaceAll(' ', '')
  })

t.test('three peers reproduce the exchange shown at the start of ALGORITHM.md', async (t) => {
  const [, opening = ''] = readPage('ALGORITHM.md').text.split(/^## /m)
  const figures = [...opening.matchAll(/^```text\n(.*?)\n```$/gms)].map(([, figure]) => figure)
  t.strictSame(figures, runExchange())
})

t.test('peers send the exact bytes shown in ALGORITHM.md', async (t) => {
  const pair = new Pair()
  const [digest, delta] = pair.pass(20)
  const [heartbeat] = pair.pass(20).filter(({ bytes }) => bytes[2] === 1)
  pair.a.set('load', stamped(0.25), undefined, pair.now)
  const [set] = pair.settle()
  pair.a.say('hi', Uint8Array.from(encodeValue('you', 1_000)), 20_000, false, pair.now)
  const [say] = pair.settle()
  const sent = [digest, delta, set, say, heartbeat]
  t.strictSame(
    sent.map((message) => message?.via),
    ['stream', 'stream', 'datagram', 'datagram', 'datagram'],
  )
  for (const [i, message] of sent.entries()) t.equal(shown[i], message?.bytes.toString('hex'))
})

t.test('a peer decodes the messages shown in ALGORITHM.md', async (t) => {
  const b = new Gossip(config, seededRandom(2))
  b.start(names[1], began + 1, 0)
  const [, delta, set, say] = shown.map((hex) => Buffer.from(hex, 'hex'))
  b.receive(delta!, 'stream', names[0], 0)
  b.receive(set!, 'datagram', names[0], 0)
  b.receive(say!, 'datagram', names[0], 0)
  const reported = b.takeEffects().notices.map((notice) => {
    const { kind, peer, key, event, value } = notice as unknown as Record<string, unknown>
    const start = kind === 'event' ? 0 : stampBytes
    return [kind, peer, key ?? event, value instanceof Uint8Array ? decodeValue(value, start) : undefined]
  })
  t.strictSame(
    reported.filter(([kind]) => kind === 'set' || kind === 'event'),
    [
      ['set', names[0], 'load', 0.25],
      ['event', names[0], 'hi', 'you'],
    ],
  )
})

t.test('the hello message in ALGORITHM.md matches the encoder and the decoder', async (t) => {
  const hello = { instance: '0011223344556677', serial: 1, cluster: 'telepathine', name: names[1], compress: undefined }
  t.equal(shown[5], Buffer.from(encodeHello(hello)).toString('hex'))
  t.strictSame(decodeHello(Buffer.from(shown[5] ?? '', 'hex').subarray(12)), hello)
})

t.test('the call and response in ALGORITHM.md match their actual encoding', async (t) => {
  const [a, b] = [toWireIncarnation(began), toWireIncarnation(began + 1)]
  const call = createCallMessage(0, Buffer.from('wordcount'), undefined, Uint8Array.from(encodeValue('to be', 1_000)))
  writeAttemptFields(call, 7, 1, 30_000)
  t.equal(shown[6], Buffer.concat([createFrameHeader(b, a), call]).toString('hex'))
  const output = Uint8Array.from(encodeValue(2, 1_000))
  const reply = createReplyMessage(MessageKind.result, 7, { sequence: 1, inflight: 0 }, 0, output.length)
  reply.set(output, reply.length - output.length)
  t.equal(shown[7], Buffer.concat([createFrameHeader(a, b), reply]).toString('hex'))
  t.equal(shown.length, 8, 'there are no other hex blocks')
})

t.test('the tables in ALGORITHM.md list every message kind and record kind', async (t) => {
  const { text } = readPage('ALGORITHM.md')
  const between = (from: string, to: string): string => {
    const start = text.indexOf(from)
    return text.slice(start, text.indexOf(to, start))
  }
  const numbers = (table: string): number[] => {
    const cells = [...table.matchAll(/\| (\d+(?:, \d+)*) (?=\|)/g)].flatMap(([, cell]) => cell?.split(', ') ?? [])
    return cells.map(Number).sort((a, b) => a - b)
  }
  t.strictSame(
    numbers(between('| Record kind', '\n\n')),
    Object.values(RecordKind).sort((a, b) => a - b),
  )
  t.strictSame(
    numbers(between('| Kind | From the caller', '\n\n')),
    Object.values(MessageKind).sort((a, b) => a - b),
  )
  const kinds = between('| 1 | Kind:', '\n').match(/\d+ \w+/g)
  t.strictSame(
    kinds,
    Object.entries(Message).map(([name, kind]) => `${kind} ${name}`),
  )
})
