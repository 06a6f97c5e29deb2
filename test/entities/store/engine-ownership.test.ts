import t from 'tap'
import { systemClock } from '../../../lib/common/time/clock.js'
import { EngineOwnership, type EngineOwnershipDeps } from '../../../lib/entities/store/engine-ownership.js'
import { decodeState, encodeOwner, encodeState, getGroupNames } from '../../../lib/entities/store/formats.js'
import type { HostLease } from '../../../lib/entities/store/lease.js'
import type { StoredState, StoreEvents } from '../../../lib/entities/store/store.js'
import { Semaphore } from '../../../lib/common/async/semaphore.js'
import { openQueue } from '../../../lib/work/index.js'

const groups = getGroupNames('type')

function stateOf(n: number): StoredState {
  return { version: 1, isKept: false, bytes: Uint8Array.of(n) }
}

/**
 * Creates a shard, with a `take` function that gives it a new owner. Earlier owners still consider their leases valid,
 * as happens when a firewall refuses connections and makes a live owner look dead.
 */
async function shard() {
  const queue = await openQueue('memory:')
  const values = queue.engine.values!
  const events = { onShardLost: () => undefined } as Partial<StoreEvents> as StoreEvents
  const writes = new Semaphore({})
  const deps: EngineOwnershipDeps = { clock: systemClock, values, writes, groups, events, onError: () => undefined }
  let [token, revision] = [0, 0]
  const take = async (): Promise<EngineOwnership> => {
    revision = (await values.replace(groups.owners, '0', revision, encodeOwner({ token: ++token, lease: 'any' })))!
    return new EngineOwnership(deps, { isValid: () => true } as HostLease, 0, token, revision)
  }
  const stored = async (): Promise<unknown> => {
    const found = await values.get(groups.states, 'key')
    return found && (decodeState(found.bytes).state?.bytes[0] ?? 'placeholder')
  }
  return { values, take, stored }
}

async function write(owner: EngineOwnership, state: StoredState | undefined): Promise<number | undefined> {
  const loaded = await owner.load('key')
  return loaded && owner.save('key', loaded, state)
}

t.test('an old owner cannot save once the new owner has loaded the state', async (t) => {
  const { take, stored } = await shard()
  const old = await take()
  const revision = (await write(old, stateOf(1)))!
  await (await take()).load('key')
  t.equal(await old.save('key', { revision, state: stateOf(1) }, stateOf(2)), undefined)
  t.equal(await stored(), 1)
})

t.test('an old owner cannot load a state once the new owner has written it', async (t) => {
  const { take, stored } = await shard()
  const [old, next] = [await take(), await take()]
  const revision = (await write(next, stateOf(1)))!
  t.equal(await old.load('key'), undefined)
  t.equal(old.isValid(), false)
  t.ok(await next.save('key', { revision, state: stateOf(1) }, stateOf(2)))
  t.equal(await stored(), 2)
})

t.test('an old owner cannot create a state after the shard has a new owner', async (t) => {
  for (const isDeleted of [false, true]) {
    const { take, stored } = await shard()
    const old = await take()
    const loaded = (await old.load('key'))!
    const next = await take()
    if (isDeleted) await write(next, stateOf(1)).then(() => write(next, undefined))
    t.equal(await old.save('key', loaded, stateOf(2)), undefined)
    t.equal(await stored(), undefined)
  }
})

t.test('an empty placeholder record left by an earlier owner is removed, and does not block writes', async (t) => {
  const { values, take, stored } = await shard()
  const owner = await take()
  const leave = () => values.replace(groups.states, 'key', 0, encodeState({ token: 0, state: undefined }))
  await leave()
  const loaded = (await owner.load('key'))!
  t.equal(await stored(), undefined)
  await leave()
  t.ok(await owner.save('key', loaded, stateOf(1)))
})

t.test('reloading a state needs no write, unless an earlier failed write may still take effect', async (t) => {
  const { values, take, stored } = await shard()
  const owner = await take()
  const revision = (await write(owner, stateOf(1)))!
  t.equal((await owner.load('key'))?.revision, revision)
  const replace = values.replace.bind(values)
  let arrive = (): Promise<unknown> => Promise.resolve('never sent')
  values.replace = (...args) => {
    values.replace = replace
    arrive = () => replace(...args)
    return Promise.reject(new Error('no answer'))
  }
  await t.rejects(write(owner, stateOf(2)))
  const loaded = await owner.load('key')
  t.strictSame([await arrive(), await stored()], [undefined, 1])
  t.equal((await owner.load('key'))?.revision, loaded?.revision)
})

t.test('a shard keeps its keepOpen marker if a keepOpen entity is stored during cleanup', async (t) => {
  const { values, take } = await shard()
  const owner = await take()
  const kept = { ...stateOf(1), isKept: true }
  await write(owner, kept)
  await write(owner, stateOf(1))
  const keys = values.keys.bind(values)
  values.keys = (...args) => keys(...args).finally(() => write(owner, kept))
  t.strictSame(await owner.listKeepOpenKeys(), [])
  t.ok(await values.get(groups.keptShards, '0'))
})
