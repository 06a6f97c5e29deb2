import t from 'tap'
import { shardOf } from '../../../lib/entities/placement.js'
import {
  decodeLease,
  decodeOwner,
  decodeState,
  decodeString,
  encodeLease,
} from '../../../lib/entities/store/formats.js'

const bytesOf = (hex: string): Buffer => Buffer.from(hex, 'hex')

t.test('decodes leases, shard owners and states stored in format version 1', async (t) => {
  t.equal(decodeString(bytesOf('9201a178')), 'x')
  t.strictSame(decodeLease(bytesOf('9501a170a168cd1388c2')), {
    peer: 'p',
    host: 'h',
    leaseMs: 5_000,
    waitsForLease: false,
    place: '',
    site: '',
    incarnation: NaN,
    processId: undefined,
  })
  t.equal(decodeLease(bytesOf('9501a170a770203720732031cd1388c2')).incarnation, 7, 'from the id of the host')
  t.strictSame(decodeOwner(bytesOf('930107a16c')), { token: 7, lease: 'l' })
  t.strictSame(decodeState(bytesOf('920107')), { token: 7, state: undefined })
  const state = { version: 2, isKept: true, bytes: Uint8Array.of(5) }
  t.strictSame(decodeState(bytesOf('95010702c3c40105')), { token: 7, state })
})

t.test('a lease tells hosts that read only its first seven fields to wait until it expires', async (t) => {
  const lease = {
    peer: 'p',
    host: 'h',
    leaseMs: 5_000,
    waitsForLease: false,
    place: '',
    site: '',
    incarnation: 7,
    processId: 'x',
  }
  const bytes = encodeLease(lease)
  t.equal(Buffer.from(bytes).toString('hex'), '9a01a170a168cd1388c3a0a007c2a178')
  t.strictSame(decodeLease(bytes), lease)
})

t.test('rejects a state stored by a later release in a newer format', async (t) => {
  t.throws(() => decodeState(bytesOf('920207')), { code: 'ERR_VALUE', message: /later release/ })
})

t.test('the mapping from keys to shards is stable', async (t) => {
  t.strictSame(['tea', 'ü', '🍵'].map(shardOf), [774, 266, 552])
})
