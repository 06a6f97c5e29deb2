import type { Fact, FactOf, View } from '../facts.js'
import { isInForce, isOver, type Timed } from './lifetime.js'
import type { Check } from './rules.js'
import { entryOf, type Part, type Process, type Truth } from './truth.js'

/** An event that lasts so long reaches all peers that no fault touches. */
const repairMs = 10_000
/** What an event counts towards `maxEventBytes` beside its data. */
const eventBytes = 110

interface Said extends Timed {
  readonly id: number
  readonly sender: Process
  readonly newcomers: boolean
  readonly bytes: number
}

/** What one process has heard from one name. */
interface Heard {
  readonly ids: Set<number>
  lastId: number
  missed: number
}

/** Events: a list for each sender. */
export class Events implements Part {
  readonly #truth: Truth
  readonly #check: Check
  readonly #said = new Map<number, Said>()
  /** Those of this round, and earlier ones that still last. */
  #open: Said[] = []
  readonly #bytes = new Map<Process, number>()
  readonly #heard = new Map<Process, Map<string, Heard>>()

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
  }

  take(fact: Fact, process: Process): void {
    if (fact.is === 'heard') this.#hear(fact, process)
    if (fact.is === 'missed') this.#heardBy(process, fact.peer).missed += fact.count
    if (fact.is !== 'said') return
    const { id, at, newcomers, bytes } = fact
    const said = { id, at, newcomers, bytes, sender: process, expiresAt: at + fact.durationMs }
    this.#said.set(id, said)
    this.#open.push(said)
    this.#bytes.set(process, (this.#bytes.get(process) ?? 0) + eventBytes + fact.bytes)
  }

  #hear({ peer, id }: FactOf<'heard'>, receiver: Process): void {
    const truth = this.#truth
    const said = this.#said.get(id)
    const seen = `${receiver.label} hears ${id} from ${peer}`
    this.#check('intact', said?.sender.name === peer && said.sender !== receiver, () => `${seen}, which it did not say`)
    if (said === undefined) return
    const heard = this.#heardBy(receiver, peer)
    this.#check('eventOnce', !heard.ids.has(id), () => `${seen} again`)
    const isSameSender = this.#said.get(heard.lastId)?.sender === said.sender
    this.#check('eventOrder', id >= heard.lastId || !isSameSender, () => `${seen} after ${heard.lastId}`)
    this.#check('eventEnds', !isOver(truth, said), () => `${seen}, which ended at ${said.expiresAt}`)
    if (said.at < truth.settledAt && !truth.isSettled(receiver)) {
      // a log that arrives after the join counts as one from the other side of a partition
      const isInsider = receiver.joinedAt === Infinity || truth.holders.isInsider(receiver)
      const isDue = truth.isCalm || (isInsider && !receiver.isReleased && !truth.mayBeForgotten(said.sender))
      const rule = this.#hasMetDuringOtherJoin(receiver, peer) ? 'concurrentJoin' : 'eventEnds'
      if (isDue) this.#check(rule, said.newcomers, () => `${seen}, which is not for newcomers`)
      else if (!said.newcomers) this.#check.excuse(rule)
    }
    heard.ids.add(id)
    heard.lastId = id
  }

  /** Whether a receiver may have discovered a sender through a peer that was still joining. */
  #hasMetDuringOtherJoin(receiver: Process, sender: string): boolean {
    const metAt = receiver.metAt.get(sender) ?? -Infinity
    return this.#truth.processes.some(
      (other) =>
        other !== receiver && other.startedAt < metAt && Math.min(other.joinedAt, other.goneAt) > receiver.startedAt,
    )
  }

  settled(views: ReadonlyMap<Process, View>): void {
    for (const receiver of views.keys()) {
      const unheard = new Map<string, number[]>()
      for (const said of this.#open) {
        const {
          id,
          sender: { name },
        } = said
        if (!this.#isDue(said, receiver)) continue
        const ids = entryOf(unheard, name, () => [])
        if (!this.#heardBy(receiver, name).ids.has(id)) ids.push(id)
      }
      for (const [name, ids] of unheard) {
        const { missed } = this.#heardBy(receiver, name)
        this.#check(
          'eventArrives',
          ids.length <= missed,
          () => `${receiver.label} lacks ${ids.length} events of ${name}, first ${ids[0]}; ${missed} were reported`,
        )
      }
    }
    this.#open = this.#open.filter((said) => isInForce(this.#truth, said))
  }

  #isDue(said: Said, receiver: Process): boolean {
    const truth = this.#truth
    const { sender, at } = said
    const isHeir = sender.hasHandedOver || truth.holders.heirsOf(sender).includes(receiver)
    if (sender === receiver || sender.startedAt > at || !(sender.isRunning || isHeir)) return false
    if (receiver.omissions.own.size > 0 && receiver.mayLeaveOut(sender, '', said.bytes)) return false
    const areMembers = truth.isSettled(sender) && truth.isSettled(receiver) && at >= truth.settledAt
    const lasts = said.expiresAt - at >= repairMs * truth.slowness
    // A gap can be reported only while the sender's log is there.
    const isRoomy = (this.#bytes.get(sender) ?? 0) < this.#eventBytesMin() / 2
    const isInReach =
      truth.isCalm ||
      (truth.reach.isUntouched(sender, truth.settledAt) && truth.reach.isUntouched(receiver, truth.settledAt))
    if (isInReach && areMembers && lasts && (sender.isRunning || isRoomy)) return true
    // A newcomer is not informed of events that were dropped before its time.
    if (sender.isRunning && said.newcomers && isInForce(truth, said) && isRoomy) return true
    if (areMembers && lasts) this.#check.excuse('eventArrives')
    return false
  }

  #eventBytesMin(): number {
    return Math.min(...this.#truth.world.profiles.map(({ maxEventBytes }) => maxEventBytes))
  }

  #heardBy(receiver: Process, peer: string): Heard {
    const byPeer = entryOf(this.#heard, receiver, () => new Map())
    return entryOf(byPeer, peer, () => ({ ids: new Set(), lastId: 0, missed: 0 }))
  }
}
