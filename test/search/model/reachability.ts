import type { Bandwidth } from '../../../simulation/world/bandwidth.js'
import type { FactOf } from '../facts.js'

/** After a fault of the network, dials time out and are repeated for so long. */
const redialMs = 10_000
/** After a stall, a peer refutes its death within this time. */
const refuteMs = 2_000

interface Fault {
  /** When its effects are over. */
  until: number
  /** The machines that it can make look dead; undefined: all. */
  readonly names: readonly string[] | undefined
  readonly deafness?: Deafness
  /** Whether it hinders messages between two machines. */
  blocks(a: string, b: string): boolean
}

interface Deafness {
  readonly name: string
  readonly since: number
}

interface Named {
  readonly name: string
}

/** Which machines could reach each other in this round, and when. */
export class Reachability {
  /** Until when look-ups of the seed name have failed, and until when some peers have rejected others. */
  lookupsFailUntil = -Infinity
  rejectsUntil = -Infinity
  readonly #slowness: number
  #faults: Fault[] = []
  readonly #bandwidths = new Map<string, Bandwidth>()

  constructor(slowness: number) {
    this.#slowness = slowness
  }

  /** Whether two machines have run and reached each other without a fault since a time. */
  wereConnected(a: Named, b: Named, since: number): boolean {
    return !this.#faults.some((fault) => fault.until >= since && fault.blocks(a.name, b.name))
  }

  /** Whether no fault since a time can have made any peer take this machine for dead. */
  wasUnaffected({ name }: Named, since: number): boolean {
    return !this.#faults.some(({ until, names }) => until >= since && names?.includes(name) !== false)
  }

  /** Whether there has been no fault anywhere since a time. */
  isFaultless(since: number): boolean {
    return this.#faults.every(({ until }) => until < since)
  }

  /** Whether all faults had ended by a time. Peers may still have had to dial again. */
  hasHealedBy(at: number): boolean {
    return this.#faults.every(({ until }) => until <= at + redialMs * this.#slowness)
  }

  get hasThrottledLinks(): boolean {
    return this.#bandwidths.size > 0
  }

  bandwidthOf({ name }: Named): Bandwidth {
    return this.#bandwidths.get(name) ?? {}
  }

  /** The machine that receives nothing, if that still lasts and is the only fault of this round. */
  get deafness(): Deafness | undefined {
    const [fault] = this.#faults
    return this.#faults.length === 1 && fault?.until === Infinity ? fault.deafness : undefined
  }

  onStalled({ name }: Named, until: number): void {
    const blocks = (a: string, b: string): boolean => a === name || b === name
    this.#faults.push({ until: until + refuteMs * this.#slowness, names: [name], blocks })
  }

  onNetworkFault({ how, names, at }: FactOf<'disturbed'>): void {
    if (how === 'lookups') return void (this.lookupsFailUntil = Infinity)
    if (how === 'reject') this.rejectsUntil = Infinity
    const isLink = how === 'link' || how === 'clog'
    const blocks = (a: string, b: string): boolean =>
      isLink ? names.includes(a) && names.includes(b) : how === 'weather' || names.includes(a) !== names.includes(b)
    const deaf = how === 'deafen' && { deafness: { name: names[0] as string, since: at } }
    this.#faults.push({ until: Infinity, names: isLink ? names : undefined, blocks, ...deaf })
  }

  /** A narrow link is no fault: all messages still get through. */
  onThrottled({ names, bandwidth }: FactOf<'throttled'>): void {
    for (const name of names) this.#bandwidths.set(name, { ...this.#bandwidths.get(name), ...bandwidth })
  }

  /** The network has no faults from `at` on. */
  onHealed(at: number): void {
    this.#bandwidths.clear()
    for (const fault of this.#faults) if (fault.until === Infinity) fault.until = at + redialMs * this.#slowness
    this.lookupsFailUntil = Math.min(this.lookupsFailUntil, at)
    this.rejectsUntil = Math.min(this.rejectsUntil, at)
  }

  onSettled(): void {
    this.#faults = []
  }
}
