import { createDebug } from '../common/debug.js'
import { TelepathineError } from '../gossip/errors.js'
import type { PeerPort } from '../peer/port.js'
import { decodeValue, encodeValue, ownBytes } from '../peer/values.js'
import { need } from '../queue/capabilities.js'
import type { Engine, EngineRecord } from '../queue/engine.js'

const log = createDebug('telepathine:work')

const version = 1
/** The record of all limits. No schedule has this name, as those begin with another character. */
const limitsName = '\0limits'
/** Begins the names of records that contain when the next job may begin. */
const ratePrefix = '\0rate '
const bytesMax = 512 << 10
/** A peer reserves times only so far ahead, as they are lost if it dies. */
const aheadMs = 1_000

export interface RateLimitsParts {
  readonly port: PeerPort
  readonly engine: Engine
}

/** How many jobs of a name may begin in a second, over all workers. */
export class RateLimits {
  readonly #parts: RateLimitsParts
  #limits: ReadonlyMap<string, number> = new Map()
  /** Jobs here that wait for their time, by name. */
  readonly #lines = new Map<string, Set<() => void>>()

  constructor(parts: RateLimitsParts) {
    this.#parts = parts
  }

  /** Jobs a second, by name. */
  get all(): ReadonlyMap<string, number> {
    return this.#limits
  }

  has(name: string): boolean {
    return this.#limits.size > 0 && this.#limits.has(name)
  }

  /** Reads the limits from the records of the queue. */
  update(records: readonly EngineRecord[]): void {
    const limits = fieldsOf(records.find(({ name }) => name === limitsName))
    this.#limits = new Map(limits as readonly (readonly [string, number])[])
  }

  /** @param perSecond Infinity for no limit */
  async set(name: string, perSecond: number): Promise<void> {
    await this.#change(limitsName, (fields) => {
      const others = (fields as readonly (readonly [string, number])[]).filter(([each]) => each !== name)
      return perSecond === Infinity ? others : [...others, [name, perSecond]]
    })
    this.update(await this.#records())
  }

  /** Resolves when a job of a limited name may begin, or the signal aborts. */
  permit(name: string, signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const line = this.#lines.get(name) ?? new Set()
      const begin = (): void => {
        line.delete(begin)
        signal.removeEventListener('abort', begin)
        resolve()
      }
      line.add(begin)
      signal.addEventListener('abort', begin)
      if (this.#lines.has(name)) return
      this.#lines.set(name, line)
      void this.#serve(name, line)
    })
  }

  async #serve(name: string, line: ReadonlySet<() => void>): Promise<void> {
    const { clock } = this.#parts.port
    while (line.size > 0) {
      let times: readonly number[] = []
      try {
        times = await this.#reserve(name, line.size)
      } catch (error) {
        log('%s: %O', name, error)
      }
      if (times.length === 0) await this.#pause(aheadMs / 2)
      for (const time of times) {
        await this.#pause(time - clock.wall())
        // a job may have given up meanwhile, and its time is lost
        const [begin] = line
        begin?.()
      }
    }
    this.#lines.delete(name)
  }

  /** Reserves times at which jobs may begin, none if all of the next second are taken. */
  async #reserve(name: string, wanted: number): Promise<readonly number[]> {
    let times: number[] = []
    const gapMs = 1_000 / (this.#limits.get(name) ?? Infinity)
    await this.#change(ratePrefix + name, ([lastMs = 0]) => {
      const now = this.#parts.port.clock.wall()
      const first = Math.max(now, (lastMs as number) + gapMs)
      const count = Math.min(wanted, gapMs === 0 ? wanted : Math.floor((now + aheadMs - first) / gapMs) + 1)
      times = Array.from({ length: Math.max(0, count) }, (_, at) => first + at * gapMs)
      return times.length === 0 ? undefined : [times.at(-1)]
    })
    return times
  }

  /** Changes the fields of a record until no other peer does so at the same time. */
  async #change(
    name: string, change: (fields: readonly unknown[]) => readonly unknown[] | undefined,
  ): Promise<void> {
    for (;;) {
      const known = (await this.#records()).find((each) => each.name === name)
      const fields = change(fieldsOf(known))
      if (fields === undefined) return
      const bytes = ownBytes(encodeValue([version, ...fields], bytesMax))
      const changed = await this.#parts.engine.records?.replace({ name, revision: known?.revision ?? 0, bytes }, [])
      if (changed !== undefined) return
    }
  }

  async #records(): Promise<EngineRecord[]> {
    return need(this.#parts.engine, 'records', 'limit').all()
  }

  #pause(ms: number): Promise<void> {
    return new Promise((resolve) => void this.#parts.port.clock.after(Math.max(0, ms), resolve))
  }
}

function fieldsOf(record: EngineRecord | undefined): readonly unknown[] {
  if (record?.bytes === undefined) return []
  const [storedVersion, ...fields] = decodeValue(record.bytes) as readonly unknown[]
  if (storedVersion === version) return fields
  throw new TelepathineError('ERR_QUEUE', 'a later release of telepathine stored the limits')
}
