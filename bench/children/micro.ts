/** Microbenchmarks for individual components of this library. */
import { hash, randomBytes } from 'node:crypto'
import { secondCopyDelayMs } from '../../lib/gossip/replication/broadcast.js'
import { Reader, Writer } from '../../lib/gossip/wire/bytes.js'
import { defaultConfig } from '../../lib/gossip/config.js'
import { readEntries, writeEntries } from '../../lib/gossip/wire/digest.js'
import { Kind } from '../../lib/gossip/state/entry.js'
import { Expiry } from '../../lib/gossip/state/expiry.js'
import { Gossip } from '../../lib/gossip/gossip.js'
import { getIdentity } from '../../lib/gossip/identity.js'
import type { KeyLogListener } from '../../lib/gossip/state/key-log.js'
import { LocalKeyLog } from '../../lib/gossip/state/local-key-log.js'
import { Member } from '../../lib/gossip/membership/member.js'
import { MerkleTree } from '../../lib/gossip/signing/merkle.js'
import { clusterTag, Message, readHeader, writeHeader } from '../../lib/gossip/wire/message.js'
import { hashBytes } from '../../lib/gossip/signing/signature-provider.js'
import { BasePhiDetector } from '../../lib/gossip/membership/phi.js'
import { seededRandom } from '../../lib/common/pure/random.js'
import { Ring } from '../../lib/gossip/membership/ring.js'
import { encodeChunks, FrameDecoder } from '../../lib/net/tcp/frame.js'
import { Keyring } from '../../lib/net/auth/keyring.js'
import { DatagramCipher } from '../../lib/net/auth/seal.js'
import { decodeValue, encodeValue } from '../../lib/common/codec/values.js'
import type { MicrobenchmarkName } from '../lib/parts.js'
import { keyName, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'

/**
 * Runs a microbenchmark once. `n` increases with each call. The result is stored, so that the JIT can't optimize the
 * work away.
 */
type Operation = (n: number) => unknown

const noopLogListener: KeyLogListener = {
  changed() {},
  removed() {},
  expired() {},
  event() {},
  eventsMissed() {},
  omitted() {},
  peerEntry() {},
  tableRecord() {},
  tableRecordMissed() {},
}
const peerName = (n: number): string => `10.0.${n >> 8}.${n & 255}:9000`
const createMember = (n: number): Member => new Member(getIdentity(peerName(n), 1_700_000_000_000 + n))
const createMembers = (count: number): Member[] => Array.from({ length: count }, (_, n) => createMember(n))
const createLog = (): LocalKeyLog => new LocalKeyLog(peerName(0), defaultConfig, new Expiry(), noopLogListener)
const value = Uint8Array.from(encodeValue(payload(7), 1_000))

/** Returns a copy of the bytes that `write` produces. */
const captureBytes = (write: (writer: Writer) => void): Uint8Array => {
  const writer = new Writer()
  write(writer)
  return writer.take().slice()
}

const parts: Record<MicrobenchmarkName, () => Operation> = {
  'codec: write': () => {
    const writer = new Writer()
    const tag = clusterTag('telepathine')
    const sender = { name: peerName(1), incarnation: 1_700_000_000_000, beat: 4_711 }
    return () => {
      writer.truncate(0)
      writeHeader(writer, Message.news, tag, sender)
      return writer.length
    }
  },
  'codec: read': () => {
    const tag = clusterTag('telepathine')
    const sender = { name: peerName(1), incarnation: 1_700_000_000_000, beat: 4_711 }
    const bytes = captureBytes((writer) => writeHeader(writer, Message.news, tag, sender))
    return () => readHeader(new Reader(bytes), tag)
  },
  'value: encode': () => {
    const text = payload(7)
    return () => encodeValue(text, 1_000)
  },
  'value: decode': () => () => decodeValue(value),
  'frame: encode': () => {
    const part = randomBytes(130)
    const chunks = Array.from({ length: 100 }, () => ({ header: part.length, parts: [part] }))
    return () => encodeChunks(chunks)
  },
  'frame: split': () => {
    const part = randomBytes(130)
    const chunks = Array.from({ length: 100 }, () => ({ header: part.length, parts: [part] }))
    const bytes = Buffer.concat(encodeChunks(chunks))
    let seen = 0
    const decoder = new FrameDecoder(1 << 20, () => {
      seen++
    })
    return () => {
      decoder.push(bytes)
      return seen
    }
  },
  'digest: write': () => {
    const writer = new Writer()
    const members = createMembers(100)
    return (n) => {
      writer.truncate(0)
      writeEntries(writer, members, n)
      return writer.length
    }
  },
  'digest: read': () => {
    const bytes = captureBytes((writer) => writeEntries(writer, createMembers(100), 0))
    return () => readEntries(new Reader(bytes))
  },
  'delta: write': () => {
    const owner = createLog()
    for (let n = 0; n < 1_000; n++) owner.write(Kind.set, keyName(n), value, Infinity, 0)
    const writer = new Writer()
    return (n) => {
      writer.truncate(0)
      return owner.writeRecords(writer, n % 980, 1_400, false, 0)
    }
  },
  'delta: read': () => {
    const owner = createLog()
    const deltas: { from: number; bytes: Uint8Array }[] = []
    for (let from = 0; from < 10_000; from += 10) {
      for (let n = 0; n < 10; n++) owner.write(Kind.set, keyName((from + n) % 1_000), value, Infinity, 0)
      deltas.push({ from, bytes: captureBytes((writer) => owner.writeRecords(writer, from, 1 << 16, true, 0)) })
    }
    let reader = createLog()
    return (n) => {
      const { from, bytes } = deltas[n % deltas.length] as (typeof deltas)[number]
      if (from === 0) reader = createLog()
      reader.readRecords(new Reader(bytes), from, 0)
      return reader.maxVersion
    }
  },
  phi: () => {
    const detector = new BasePhiDetector({ firstIntervalMs: 500 })
    return (n) => {
      detector.heartbeat(n * 500 + (n % 7))
      return detector.phi(n * 500 + 400)
    }
  },
  'arcs: cut': () => {
    const ring = new Ring(0)
    const members = createMembers(1_000)
    for (const member of members) ring.add(member)
    return (n) => {
      const self = members[n % 1_000] as Member
      return ring.arcs(self, self.identity.positions[0], 8, () => true)
    }
  },
  'arc broadcast': () => {
    const cluster = formCluster(32)
    return (n) => {
      const origin = cluster.peers[n % 32] as Gossip
      origin.set('key', value, undefined, cluster.now)
      origin.tick(cluster.now)
      let messages = cluster.deliver()
      cluster.now += secondCopyDelayMs
      origin.tick(cluster.now)
      messages += cluster.deliver()
      if (messages < 2 * 31) throw new Error(`${messages} messages: not every peer received both copies`)
      return messages
    }
  },
  'keys: set': () => {
    const owner = createLog()
    return (n) => owner.write(Kind.set, keyName(n % 10_000), value, Infinity, 0).version
  },
  'keys: get': () => {
    const owner = createLog()
    const keys = Array.from({ length: 10_000 }, (_, n) => keyName(n))
    for (const key of keys) owner.write(Kind.set, key, value, Infinity, 0)
    return (n) => owner.get(keys[n % 10_000] ?? '', 0)
  },
  'keys: set and expire': () => {
    const expiry = new Expiry()
    const owner = new LocalKeyLog(peerName(0), defaultConfig, expiry, noopLogListener)
    return (n) => {
      owner.write(Kind.set, keyName(n % 10_000), value, n + 500, n)
      expiry.run(n)
      return owner.keyed.stateBytes
    }
  },
  merkle: () => {
    const hasher = {
      hash: (head: Uint8Array, rest: Uint8Array): Uint8Array =>
        hash('sha256', Buffer.concat([head, rest]), 'buffer').subarray(0, hashBytes),
    }
    const leaves = Array.from({ length: 64 }, () => randomBytes(hashBytes))
    return () => new MerkleTree(leaves, hasher).root
  },
  'seal: close': () => {
    const seal = new DatagramCipher(new Keyring(['a key for benchmarks only'], 'bench'))
    const message = [randomBytes(60), randomBytes(940)]
    return () => seal.seal(message)
  },
  'seal: close and open': () => {
    const ring = new Keyring(['a key for benchmarks only'], 'bench')
    const [ours, theirs] = [new DatagramCipher(ring), new DatagramCipher(ring)]
    const message = [randomBytes(60), randomBytes(940)]
    return () => {
      const opened = ours.open(theirs.seal(message))
      if ('code' in opened) throw new Error(opened.reason)
      return opened
    }
  },
}

/**
 * Forms a cluster of protocol state machines, without sockets. `deliver` passes their messages to each other directly.
 */
function formCluster(count: number): { peers: Gossip[]; now: number; deliver(): number } {
  const cluster = {
    peers: Array.from({ length: count }, (_, n) => new Gossip(defaultConfig, seededRandom(n))),
    now: 1_000,
    /**
     * Delivers messages until none are left, and returns how many there were. No heartbeats become due in the meantime.
     */
    deliver(): number {
      let messages = 0
      for (let isMoving = true; isMoving;) {
        isMoving = false
        for (const peer of cluster.peers) {
          for (const { to, via, parts } of peer.takeEffects().sends) {
            isMoving = true
            messages++
            byName.get(to)?.receive(Buffer.concat(parts), via, peer.view.name, cluster.now)
          }
        }
      }
      return messages
    },
  }
  for (const [n, peer] of cluster.peers.entries()) peer.start(peerName(n), 1_700_000_000_000 + n, cluster.now)
  const byName = new Map(cluster.peers.map((peer) => [peer.view.name, peer]))
  for (const peer of cluster.peers.slice(1)) peer.seeds.add(peerName(0))
  for (let i = 0; i < 400; i++) {
    cluster.now += 10
    for (const peer of cluster.peers) if (peer.planWake() <= cluster.now) peer.tick(cluster.now)
    cluster.deliver()
  }
  if (cluster.peers.some((peer) => peer.view.peers('live').length !== count - 1))
    throw new Error('not all know each other')
  return cluster
}

/** Holds results, so that the JIT can't optimize the work away. */
const resultSink: { kept: unknown } = { kept: undefined }

/** Returns the mean duration of `count` runs, in nanoseconds. */
function measureNs(work: Operation, from: number, count: number): number {
  const startedAt = process.hrtime.bigint()
  for (let n = from; n < from + count; n++) resultSink.kept = work(n)
  return Number(process.hrtime.bigint() - startedAt) / count
}

const commands = {
  /**
   * Returns the duration of one run, in nanoseconds. It uses the fastest of several samples, because other load on the
   * machine can only make a sample slower.
   */
  measure(name: MicrobenchmarkName, samples: number, sampleMs: number): number {
    const work = parts[name]()
    let done = 0
    const run = (count: number): number => {
      done += count
      return measureNs(work, done - count, count)
    }
    // Warm up the JIT, then estimate the number of runs per sample.
    const warmUpMs = 30
    for (let count = 1; run(count) * count < warmUpMs * 1e6;) count *= 2
    const count = Math.max(1, Math.round((sampleMs * 1e6) / run(Math.max(1, done >> 3))))
    let ns = Infinity
    for (let i = 0; i < samples; i++) ns = Math.min(ns, run(count))
    return ns
  },
}

/** Commands for the parent process. */
export type MicroCommands = typeof commands

serve(commands)
