/** The model of events, calls and jobs, and of the order in which keys change. */
import { defaultEventDurationMs } from '../../lib/peer/option-checks.js'
import { maxAttempts, type Call, type Job, type Observation, type Outcome } from './operations.js'

/** What the model knows about one run of a process. */
export interface Incarnation {
  readonly serial: number
  readonly name: string
  readonly startedAt: number
  /** When the process joined, or Infinity if it hasn't yet. */
  joinedAt: number
  /** When each of the process's events was published. */
  readonly saidAt: number[]
  /**
   * What this process has received so far. A numeric key is a sender's serial number, and maps to that sender's latest
   * event. A string key is a peer's name, and maps to the latest write to that peer's keys.
   */
  readonly latest: Map<number | string, number>
}

interface Task {
  readonly operation: Call | Job
  caller: Incarnation
  readonly runs: { attempt: number; by: Incarnation }[]
  outcome?: Outcome
}

/**
 * A joining peer must receive all events that were published at most this long before it started. It is half of an
 * event's default replay duration.
 */
const replayWindowMs = defaultEventDurationMs / 2

/** Checks each observation as it arrives, and checks a round's calls and jobs when the round ends. */
export class MessageModel {
  readonly counts = {
    heard: 0,
    'gaps of newcomers': 0,
    'calls lost': 0,
    'calls repeated': 0,
    'jobs repeated': 0,
    'dead letters': 0,
  }
  readonly #incarnations: readonly Incarnation[]
  readonly #reportDifference: (difference: string) => void
  readonly #tasks = new Map<number, Task>()

  constructor(incarnations: readonly Incarnation[], reportDifference: (difference: string) => void) {
    this.#incarnations = incarnations
    this.#reportDifference = reportDifference
  }

  expect(operation: Call | Job, caller: Incarnation): void {
    this.#tasks.set(operation.id, { operation, caller, runs: [] })
  }

  observe(by: Incarnation, seen: Observation): void {
    const context = seen.kind === 'heard' ? this.#describeContext(by, seen.sender, seen.serial) : ''
    if (!this.#isValidObservation(by, seen))
      this.#reportDifference(`process ${by.serial} must not report ${JSON.stringify(seen)}${context}`)
  }

  /**
   * Returns extra detail for an error message about an unexpected event. It helps to distinguish a duplicate from a
   * gap, and shows whether the events were about to expire.
   */
  #describeContext(by: Incarnation, sender: number, serial: number): string {
    const ageMs = Math.round(by.startedAt - (this.#incarnations[sender]?.saidAt[serial - 1] ?? NaN))
    return `; previous event: ${by.latest.get(sender) ?? 'none'}; age at the receiver's start: ${ageMs} ms`
  }

  /**
   * Reassigns a terminated process's unfinished jobs to the process `to`, which will await their outcomes. Returns the
   * job operations that `to` must run.
   */
  reassignJobs(from: Incarnation, to: Incarnation): Job[] {
    return [...this.#tasks.values()].flatMap((task) => {
      if (task.caller !== from || task.outcome !== undefined || task.operation.kind !== 'job') return []
      task.caller = to
      return task.operation
    })
  }

  /** Describes the calls and jobs that have no outcome, excluding those whose caller was killed. */
  findUnfinishedTasks(killed: Incarnation | undefined): string[] {
    const open = [...this.#tasks.values()].filter(({ outcome, caller }) => outcome === undefined && caller !== killed)
    return open.map(({ operation }) => `${JSON.stringify(operation)} has no outcome`)
  }

  /**
   * Returns a message if the receivers are missing any of a sender's events. A killed sender is allowed to lose its
   * last events, but all receivers must still have received the same ones.
   */
  findMissingEvents(sender: Incarnation, receivers: readonly Incarnation[], isKilled: boolean): string[] {
    const heard = receivers.filter((each) => each !== sender).map(({ latest }) => latest.get(sender.serial) ?? 0)
    const due = isKilled ? Math.max(...heard) : sender.saidAt.length
    if (heard.every((serial) => serial === due)) return []
    return [`process ${sender.serial} said ${due} events, the others heard up to ${heard.join(', ')}`]
  }

  /**
   * Validates the calls and jobs of the soak test round that has just ended. After this, none of them may start or
   * finish again.
   */
  validateFinishedTasks(killed: Incarnation | undefined): void {
    for (const task of this.#tasks.values()) {
      const { operation, caller, runs, outcome } = task
      const isCall = operation.kind === 'call'
      if (isCall ? this.#isValidCall(operation, task, killed) : this.#isValidJob(operation, task, killed)) continue
      const attemptList = runs.map(({ attempt, by }) => `attempt ${attempt} in process ${by.serial}`).join(', ')
      const asked = `${JSON.stringify(operation)} of process ${caller.serial}`
      this.#reportDifference(`${asked} ended as ${JSON.stringify(outcome)}, after ${attemptList || 'no attempt'}`)
    }
    this.#tasks.clear()
  }

  #isValidObservation(by: Incarnation, seen: Observation): boolean {
    if (seen.kind === 'error') return false
    if (seen.kind === 'saw') {
      const before = by.latest.get(seen.owner) ?? 0
      by.latest.set(seen.owner, seen.id)
      return seen.id > before
    }
    if (seen.kind === 'heard') {
      const [sender, before] = [this.#incarnations[seen.sender], by.latest.get(seen.sender)]
      by.latest.set(seen.sender, seen.serial)
      this.counts.heard++
      if (!seen.isIntact || sender === undefined || sender === by || seen.serial > sender.saidAt.length) return false
      if (before !== undefined && seen.serial <= before + 1) return seen.serial === before + 1
      const skippedAt = sender.saidAt[seen.serial - 2] ?? -Infinity
      if (skippedAt >= by.startedAt - replayWindowMs) return false
      if (before === undefined) return true
      // Allow this gap, which is a documented limitation. A delay can extend an event's lifetime, so a joining peer can
      // receive that event, yet miss later events that expired before the peer joined.
      if (skippedAt + defaultEventDurationMs > by.joinedAt) return false
      this.counts['gaps of newcomers']++
      return true
    }
    const task = this.#tasks.get(seen.id)
    if (task === undefined) return false
    if (seen.kind === 'began') task.runs.push({ attempt: seen.attempt, by })
    else if (seen.kind === 'stored') Object.assign(task.operation, { token: seen.token })
    else if (task.outcome === undefined) task.outcome = seen.outcome
    else return false
    return true
  }

  #isValidCall({ id, throws, idempotent }: Call, { caller, runs, outcome }: Task, killed?: Incarnation): boolean {
    const elsewhere = runs.filter(({ by }) => by !== killed).length
    if (runs.length > 1) this.counts['calls repeated']++
    if (runs.length > 1 && !(idempotent && runs.length === 2 && elsewhere === 1)) return false
    if (outcome === undefined) return caller === killed
    if (outcome.code !== 'ERR_PEER_LOST') {
      return runs.length > 0 && (throws ? outcome.code === 'ERR_HANDLER' : outcome.result === id)
    }
    this.counts['calls lost']++
    const isHonest = outcome.maybeExecuted === true || runs.length === 0
    return killed !== undefined && outcome.peer === killed.name && !idempotent && elsewhere === 0 && isHonest
  }

  #isValidJob({ id, failures }: Job, { runs, outcome }: Task, killed?: Incarnation): boolean {
    // Killing a process uses up one of the job's attempts, whether the process had started the job or only claimed it.
    const startedBy = (attempt: number): Incarnation | undefined => runs.find((run) => run.attempt === attempt)?.by
    const mayBeLost = (attempt: number): boolean => killed !== undefined && (startedBy(attempt) ?? killed) === killed
    const last = outcome?.attempt ?? maxAttempts
    const isOrdered = runs.every(({ attempt }, i) => attempt > (runs[i - 1]?.attempt ?? 0) && attempt <= last)
    if (outcome === undefined || !isOrdered || runs.length < last - (killed === undefined ? 0 : 1)) return false
    if (failures >= maxAttempts) {
      this.counts['dead letters']++
      return outcome.code === 'ERR_HANDLER'
        ? startedBy(last) !== undefined
        : outcome.code === 'ERR_PEER_LOST' && mayBeLost(last)
    }
    if (last > failures + 1) this.counts['jobs repeated']++
    const isDue = last === failures + 1 || (last === failures + 2 && mayBeLost(failures + 1))
    return outcome.result === id && startedBy(last) !== undefined && isDue
  }
}
