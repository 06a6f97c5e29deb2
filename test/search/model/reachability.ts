import type { Bandwidth } from '../../../simulation/world/bandwidth.js'
import type { FactOf } from '../facts.js'

/** Connection attempts can keep timing out and being retried for this long after a network fault ends. */
const maxReconnectMs = 10_000
/** After a stall, a peer refutes any report of its death within this time. */
const maxRefutationMs = 2_000

interface Fault {
  /** When the fault's effects end. */
  until: number
  /** The machines that the fault can cause to appear dead, or undefined if it can affect all of them. */
  readonly names: readonly string[] | undefined
  readonly inboundOutage?: InboundOutage
  /** Whether the fault disrupts messages between two machines. */
  blocks(a: string, b: string): boolean
}

interface InboundOutage {
  readonly name: string
  readonly since: number
}

interface NamedMachine {
  readonly name: string
}

/** Tracks which machines could reach each other since the last `settle` step, and when. */
export class Reachability {
  /**
   * `lookupsFailUntil` is when DNS lookups for the seed hostname stopped failing. `rejectsUntil` is when peers stopped
   * rejecting each other. Each is Infinity while its fault is active.
   */
  lookupsFailUntil = -Infinity
  rejectsUntil = -Infinity
  /** The start and end of the latest DNS outage, in which lookups get no response. */
  dnsOutage = { since: -Infinity, until: -Infinity }
  readonly #slowness: number
  #faults: Fault[] = []
  #earlierFaultsUntil = -Infinity
  readonly #bandwidths = new Map<string, Bandwidth>()

  constructor(slowness: number) {
    this.#slowness = slowness
  }

  /** Whether no network fault or stall has disrupted messages between two machines since the given time. */
  wereConnected(a: NamedMachine, b: NamedMachine, since: number): boolean {
    return !this.#faults.some((fault) => fault.until >= since && fault.blocks(a.name, b.name))
  }

  /** Whether no fault since the given time could have made any peer consider this machine dead. */
  wasUnaffected({ name }: NamedMachine, since: number): boolean {
    return !this.#faults.some(({ until, names }) => until >= since && names?.includes(name) !== false)
  }

  /** Whether there has been no fault anywhere since the given time. */
  isFaultFreeSince(since: number): boolean {
    return this.#faults.every(({ until }) => until < since)
  }

  /** When the effects of the latest fault end, even if it occurred before the last `settle` step. */
  get faultsUntil(): number {
    return Math.max(this.#earlierFaultsUntil, ...this.#faults.map(({ until }) => until))
  }

  /** Whether all faults had been removed by the given time, although peers might still have been reconnecting. */
  hasHealedBy(at: number): boolean {
    return this.#faults.every(({ until }) => until <= at + maxReconnectMs * this.#slowness)
  }

  bandwidthOf({ name }: NamedMachine): Bandwidth {
    return this.#bandwidths.get(name) ?? {}
  }

  /**
   * The active fault that blocks all inbound traffic to one machine. It is undefined if there is no such fault, or if
   * there have been other faults too since the last `settle` step.
   */
  get inboundOutage(): InboundOutage | undefined {
    const [fault] = this.#faults
    return this.#faults.length === 1 && fault?.until === Infinity ? fault.inboundOutage : undefined
  }

  onStalled({ name }: NamedMachine, until: number): void {
    const blocks = (a: string, b: string): boolean => a === name || b === name
    this.#faults.push({ until: until + maxRefutationMs * this.#slowness, names: [name], blocks })
  }

  onNetworkFault({ how, names, at }: FactOf<'disturbed'>): void {
    if (how === 'lookups' || how === 'dnsOutage') {
      if (how === 'lookups') this.dnsOutage.until = Math.min(this.dnsOutage.until, at)
      else if (this.dnsOutage.until !== Infinity) this.dnsOutage = { since: at, until: Infinity }
      return void (this.lookupsFailUntil = Infinity)
    }
    if (how === 'reject') this.rejectsUntil = Infinity
    const isLink = how === 'link' || how === 'clog'
    const blocks = (a: string, b: string): boolean =>
      isLink ? names.includes(a) && names.includes(b) : how === 'weather' || names.includes(a) !== names.includes(b)
    const deaf = how === 'deafen' && { inboundOutage: { name: names[0] as string, since: at } }
    this.#faults.push({ until: Infinity, names: isLink ? names : undefined, blocks, ...deaf })
  }

  /** Records a bandwidth limit, which isn't treated as a fault because all messages still get through. */
  onThrottled({ names, bandwidth }: FactOf<'throttled'>): void {
    for (const name of names) this.#bandwidths.set(name, { ...this.#bandwidths.get(name), ...bandwidth })
  }

  /** Records that the network has no faults from `at` onward. */
  onHealed(at: number): void {
    this.#bandwidths.clear()
    this.dnsOutage.until = Math.min(this.dnsOutage.until, at)
    for (const fault of this.#faults) if (fault.until === Infinity) fault.until = at + maxReconnectMs * this.#slowness
    this.lookupsFailUntil = Math.min(this.lookupsFailUntil, at)
    this.rejectsUntil = Math.min(this.rejectsUntil, at)
  }

  onSettled(): void {
    this.#earlierFaultsUntil = this.faultsUntil
    this.#faults = []
  }
}
