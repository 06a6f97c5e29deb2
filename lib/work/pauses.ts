import { TelepathineError } from '../gossip/errors.js'
import { decodeValue, encodeValue, ownBytes } from '../peer/values.js'
import { need } from '../queue/capabilities.js'
import type { Engine, EngineRecord } from '../queue/engine.js'

const version = 1
/** The record of all paused names. No schedule has this name, as those begin with another character. */
export const pausesName = '\0pauses'
const bytesMax = 512 << 10

/** The names whose jobs wait until they are resumed, for all peers with the queue. */
export class Pauses {
  readonly #engine: Engine
  #names: ReadonlySet<string> = new Set()

  constructor(engine: Engine) {
    this.#engine = engine
  }

  get names(): Iterable<string> {
    return this.#names
  }

  has(name: string): boolean {
    return this.#names.has(name)
  }

  /** Reads the names from the records of the queue. */
  update(records: readonly EngineRecord[]): void {
    this.#names = new Set(namesIn(records.find(({ name }) => name === pausesName)))
  }

  async set(name: string, isPaused: boolean): Promise<void> {
    const store = need(this.#engine, 'records', 'pause')
    for (;;) {
      const records = await store.all()
      this.update(records)
      if (this.has(name) === isPaused) return
      const revision = records.find((each) => each.name === pausesName)?.revision ?? 0
      const names = isPaused ? [...this.#names, name] : [...this.#names].filter((each) => each !== name)
      const bytes = ownBytes(encodeValue([version, ...names], bytesMax))
      await store.replace({ name: pausesName, revision, bytes }, [])
    }
  }
}

function namesIn(record: EngineRecord | undefined): readonly string[] {
  if (record?.bytes === undefined) return []
  const [storedVersion, ...names] = decodeValue(record.bytes) as readonly [number, ...string[]]
  if (storedVersion === version) return names
  throw new TelepathineError('ERR_QUEUE', 'a later release of telepathine stored the paused names')
}
