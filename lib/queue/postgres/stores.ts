/** The items of stores. Reads and changes that overlap share a statement. */
import { aliveTimers } from '../../common/async/timers.js'
import { sleep } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'
import type { EngineStores, Item, ItemRange } from '../engine.js'
import { asRead, withFacts } from '../failures.js'
import { batched } from './calls.js'
import { isReadOnlyRefusal, orIfReadOnly } from './connection.js'
import type { Functions } from './database.js'
import { bytesOf, type Hex, type Installed, textOf, toHex } from './wire.js'

/** Pause before retrying a change whose key is reserved for another change. */
const reservedMs = 10

/** A read, or a change. A change without bytes is a removal. */
interface ItemRequest {
  at?: number
  readonly store: Hex
  readonly key: Hex
  readonly is_change?: true
  readonly revision?: number | undefined
  readonly claim?: number | undefined
  readonly expires?: number | undefined
  readonly bytes?: Hex | undefined
}

/** `found` answers a read, or a change that was not done. `unread` is such a change whose item did not fit. */
type ItemAnswer = [
  at: number,
  kind: 'done' | 'found' | 'unread',
  revision?: number | null,
  expires?: number | null,
  bytes?: Hex | null,
]

export function storesOf(functions: Functions, { schema, version, obstacle }: Installed): EngineStores {
  const call = async <Row>(name: string, args: unknown): Promise<Row[]> => {
    if (version > 1) return functions.call<Row>(name, args)
    const remedy = 'have its owner run the SQL that "telepathine sql" prints for this queue, and restart'
    throw new TelepathineError(
      'ERR_QUEUE',
      `stores require an upgrade of the schema ${schema} (${obstacle}): ${remedy}`,
    )
  }
  const use = async (requests: ItemRequest[]): Promise<ItemAnswer[]> => {
    requests.forEach((request, at) => (request.at = at))
    return (await call<ItemAnswer>('use_items', requests)).sort(([one], [other]) => one - other)
  }
  const [send, sendReads] = [batched(use), batched(use)]
  const page = async ({ store, prefix, from }: ItemRange, { clears = false } = {}) => {
    const args = { store: toHex(store), prefix: toHex(prefix), from: toHex(from), clears }
    const [[next, keys] = [null, []]] = await call<[Hex | null, Hex[]]>('page_items', args)
    return { keys: keys.map(textOf), next: next === null ? undefined : textOf(next) }
  }
  const get: EngineStores['get'] = async (store, key) => {
    const read = (by: typeof send) => by({ store: toHex(store), key: toHex(key) }, key.length, store)
    return itemOf(await asRead(() => orIfReadOnly(read(send), () => read(sendReads))))
  }

  const change: EngineStores['change'] = async (store, key, { value, revision, claim }) => {
    const expires = value?.expiresAt === Infinity ? undefined : value?.expiresAt
    const request = { store: toHex(store), key: toHex(key), revision, expires, bytes: value && toHex(value.bytes) }
    const beganAt = Date.now()
    for (let since = claim; ; since = beganAt) {
      const bytes = key.length + (value?.bytes.length ?? 0)
      const answer = await send({ ...request, is_change: true, claim: since }, bytes, store).catch(failChange)
      if (answer[1] === 'done') return { isDone: true }
      const found = answer[1] === 'found' ? itemOf(answer) : await get(store, key)
      const isReserved = found !== undefined && found.revision === (revision ?? found.revision)
      if (isReserved) await sleep(aliveTimers, reservedMs)
      // a change without a revision cannot conflict, so it tries until it has its turn
      if (revision !== undefined || (value ?? found) === undefined) return { isDone: false, found }
    }
  }

  return {
    get,
    change,
    keys: (range) => asRead(() => page(range)),
    clear: async (range) => (await page(range, { clears: true })).next,
  }
}

/** The operations behind a refused change go on, as a read-only server answers the reads among them. */
function failChange(error: unknown): never {
  throw isReadOnlyRefusal(error) ? withFacts(error, { isTransient: true }) : error
}

function itemOf([, , revision, expires, bytes]: ItemAnswer): Item | undefined {
  return revision && bytes ? { revision, expiresAt: expires ?? Infinity, bytes: bytesOf(bytes) } : undefined
}
