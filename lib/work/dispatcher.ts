import { refuse } from '../common/arguments.js'
import type { ScheduleTimes } from '../common/time/timetable.js'
import { warnUnheard } from '../common/warnings.js'
import { TelepathineError } from '../common/errors.js'
import { type PeerPort, portOf } from '../peer/port.js'
import type { LockHold } from '../queue/locks.js'
import type { Queue } from '../queue/queue.js'
import type { Telepathine } from '../telepathine.js'
import { Caller, stoppedError, stoppedMessage } from './client/caller.js'
import { awaited } from '../common/time/clock.js'
import { CallFlag } from './wire/call-message.js'
import { workerInfo } from './routing/chooser.js'
import { ChunkStream } from './client/chunks.js'
import { holdersName } from './jobs/claims.js'
import { settledWithin } from '../common/async/wait.js'
import { DurableJobs, type JobAnswer, type JobQuestion } from './jobs/durable.js'
import { noWorker } from './errors.js'
import { Gathering } from './client/gather.js'
import {
  type CallSettings,
  callSettings,
  checkToken,
  type DispatcherSettings,
  dispatcherSettings,
  gatherSettings,
  graceMs,
  nameBytes,
  serviceSettings,
  timeoutMsDefault,
  waitSettings,
} from './options.js'
import { Service } from './server/service.js'
import { Switchboard } from './wire/switchboard.js'
import type {
  CallOptions,
  DeadJob,
  DeadOptions,
  DispatcherOptions,
  EnqueueOptions,
  Gathered,
  GatherOptions,
  Handler,
  JobsOptions,
  JobsPage,
  OutcomeOptions,
  QueueInfo,
  ScheduleInfo,
  ScheduleOptions,
  ServeOptions,
  Settled,
  ValueStream,
  WaitOptions,
  Withdraw,
  WithdrawOptions,
  WorkerInfo,
  WorkStats,
} from './types.js'

/** How long peers have to answer a question about a job. */
const askMs = 2_000

/** A dispatcher for a layer that has only the port of its peer. */
export function dispatcherOf(port: PeerPort): Dispatcher {
  return new Dispatcher(port.peer as object as Telepathine)
}

/**
 * Calls between peers: serve a function on any peer, and call it from any other. There is no master. Peers learn by
 * gossip who serves what, and calls go straight from peer to peer.
 *
 * ```ts
 * const work = new Dispatcher(peer)
 * work.serve('wordcount', (text: string) => text.split(/\s+/).length)
 * const count = await work.request<number>('wordcount', 'to be or not to be') // here or on any other peer
 * ```
 *
 * A call is executed at most once unless it is `idempotent`, and has exactly one outcome, in bounded time.
 *
 * The dispatchers of one peer share its connections, its adverts, and the `maxPayloadBytes` and `maxHeldBytes` of the
 * first one. Each stops on its own.
 *
 * A `Buffer` or `Uint8Array` of more than 48 KiB is sent without a copy, as an input and as a result. Do not change it
 * afterwards.
 */
export class Dispatcher {
  readonly #peer: Telepathine
  readonly #settings: DispatcherSettings
  readonly #board: Switchboard
  readonly #caller: Caller
  readonly #services = new Set<Service>()
  /** Functions that end what {@link Dispatcher.lead} began. */
  readonly #leading = new Set<() => Promise<void>>()
  /** The peer's durable jobs, if this dispatcher was given the queue. */
  #ownJobs: DurableJobs | undefined
  #stopped: Promise<void> | undefined

  /**
   * @throws TelepathineError `ERR_OPTION` when `peer` is not a Telepathine or an option is invalid; `ERR_BUSY` with
   * `queue` when the peer has another queue, or is closing one
   */
  constructor(peer: Telepathine, options: DispatcherOptions = {}) {
    this.#settings = dispatcherSettings(options)
    this.#peer = peer
    this.#board = Switchboard.of(portOf(peer), this.#settings)
    this.#caller = new Caller(this.#board, this.#settings)
    this.#board.join(this.#caller.admission)
    if (options.queue !== undefined) this.#useQueue(options.queue.forPeer(this.#board.port))
  }

  /**
   * Serves calls of a name whenever the peer runs. Returns a function that withdraws the service: it refuses new calls,
   * and resolves when the admitted ones have finished.
   *
   * @throws TelepathineError `ERR_KEY` for an invalid name, `ERR_OPTION`, `ERR_STOPPED`; `ERR_BUSY` when this peer
   * serves the name already, or with `durable` while it closes its queue; `ERR_TOO_LARGE` when `tags` and `version`
   * exceed 16 KiB
   */
  serve<I = unknown>(name: string, handler: Handler<I>, options: ServeOptions = {}): Withdraw {
    nameBytes('name', name, 'ERR_KEY')
    if (typeof handler !== 'function') {
      throw refuse('handler', handler, 'a function')
    }
    const settings = serviceSettings(options)
    if (this.#stopped !== undefined) throw stoppedError()
    const known = this.#board.server.services.get(name)
    if (known?.isDraining === false) {
      throw new TelepathineError('ERR_BUSY', `${JSON.stringify(name)} is served here already; withdraw it first`)
    }
    if (settings.durable) this.#checkKeepsQueue(this.#jobs())
    const service = new Service(name, handler, settings)
    this.#board.offer(service)
    this.#services.add(service)
    let withdrawn: Promise<void> | undefined
    return (withdrawal) => (withdrawn ??= this.#withdraw(service, graceMs(withdrawal)))
  }

  /**
   * Calls one worker. Resolves to its result.
   *
   * @throws TelepathineError by rejection, mostly a {@link CallError}. `ERR_NO_WORKER` at once when no peer serves the
   * name, `ERR_HANDLER` when the handler threw, `ERR_TIMEOUT`, `ERR_ABORTED`, `ERR_BUSY`, `ERR_DRAINING`, `ERR_DENIED`,
   * `ERR_PEER_LOST`, `ERR_KEY_REUSED`, `ERR_OVERLOAD` when too many calls are under way, `ERR_VALUE`, `ERR_TOO_LARGE`,
   * `ERR_KEY`, `ERR_OPTION`, `ERR_STOPPED`
   */
  request<T = unknown>(name: string, input?: unknown, options?: CallOptions): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      const settings = callSettings(options)
      if (settings.select === 'all') {
        throw new TelepathineError('ERR_OPTION', 'select must choose one worker; gather() calls all')
      }
      this.#caller.callOne(name, input, 0, settings, { done: resolve, failed: reject })
    })
  }

  /**
   * Calls one worker, or with `select: 'all'` every worker, without waiting for a result. Resolves once the call is
   * admitted; `timeout` limits that time. Errors of the handler are not reported.
   *
   * @throws TelepathineError as {@link Dispatcher.request}
   */
  async push(name: string, input?: unknown, options?: CallOptions): Promise<void> {
    const settings = callSettings(options)
    const pushOne = (oneSettings: CallSettings, oneInput: unknown): Promise<void> =>
      new Promise((resolve, reject) => {
        this.#caller.callOne(name, oneInput, CallFlag.push, oneSettings, { done: () => resolve(), failed: reject })
      })
    if (settings.select !== 'all') return pushOne(settings, input)
    const peers = this.#caller.targets(name, settings)
    if (peers.length === 0) throw noWorker(name, settings)
    const encoded = this.#caller.encode(input)
    await Promise.all(peers.map((target) => pushOne({ ...settings, select: undefined, target }, encoded)))
  }

  /**
   * Calls one worker and returns its values as they arrive. Leaving the loop cancels the call. The stream fails as
   * {@link Dispatcher.request} does.
   */
  stream<T = unknown>(name: string, input?: unknown, options?: CallOptions): ValueStream<T> {
    const settings = callSettings(options)
    if (settings.select === 'all') {
      throw new TelepathineError('ERR_OPTION', 'select must choose one worker; gather() calls all')
    }
    if (settings.wait) throw new TelepathineError('ERR_OPTION', 'wait must be false for a stream, got true')
    const chunks = new ChunkStream<T>()
    const call = this.#caller.call(name, input, CallFlag.stream, settings, Infinity, chunks)
    const { client } = this.#board
    chunks.begin({
      consumed: (cost) => call !== undefined && client.consumed(call, cost),
      cancel: () => call !== undefined && client.abandon(call, 'the reader has left'),
    })
    return chunks
  }

  /**
   * Calls every worker that is known now. Iterate over the outcomes as they arrive, or await all of them with
   * `result()`.
   */
  gather<T = unknown>(name: string, input?: unknown, options: GatherOptions = {}): Gathered<T> {
    const settings = gatherSettings(options)
    const gathering = new Gathering<T>(settings.need)
    try {
      const peers = this.#caller.targets(name, settings)
      if (peers.length === 0 && !settings.allowEmpty) throw noWorker(name, settings)
      const each = { ...settings, select: undefined, tags: undefined }
      const encoded = this.#caller.encode(input)
      gathering.start(peers, (target, sink) => {
        const call = this.#caller.call(name, encoded, 0, { ...each, target }, timeoutMsDefault, sink)
        return { cancel: (why) => call !== undefined && this.#board.client.abandon(call, why) }
      })
    } catch (error) {
      gathering.fail(error)
    }
    return gathering
  }

  /**
   * Stores a job in the queue. Resolves to its token once the job would survive the end of all peers.
   *
   * A worker that serves the name with `durable` runs the job, now or later. Each job runs to its end at least once,
   * and in rare cases more often: when its worker died, or seemed dead. When the handler throws, the job is retried, up
   * to `attempts` in all. Then it is a dead letter.
   *
   * @throws TelepathineError by rejection: `ERR_QUEUE` when the engine failed, which may have stored the job all the
   * same (with a `key` it is safe to try again); `ERR_OPTION`, also without a queue; `ERR_KEY`, `ERR_VALUE`,
   * `ERR_TOO_LARGE`, `ERR_STOPPED`
   */
  async enqueue(name: string, input?: unknown, options: EnqueueOptions = {}): Promise<string> {
    return this.#jobs().enqueue(name, input, options)
  }

  /**
   * Waits for the outcome of a job, on any peer that has the queue. Resolves to its result. The queue keeps outcomes
   * for a time, see {@link QueueOptions}; the wait for an unknown or forgotten job does not end.
   *
   * @throws TelepathineError by rejection:
   *
   * - `ERR_HANDLER`: the handler threw in the last attempt
   * - `ERR_DENIED`: the handler denied the job
   * - `ERR_PEER_LOST`: the worker was lost in each attempt
   * - `ERR_TIMEOUT`: the job expired, or `timeout` is over
   * - `ERR_ABORTED`: the job was discarded, or `signal` aborted
   * - `ERR_QUEUE`, `ERR_OPTION`, `ERR_STOPPED`
   */
  async outcome<T = unknown>(token: string, options: OutcomeOptions = {}): Promise<T> {
    return (await this.#jobs().outcome(token, options, this.#caller.admission)) as T
  }

  /**
   * Returns the outcome of a job; undefined while it waits or runs, and for an unknown job.
   *
   * @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_OPTION`
   */
  async peek<T = unknown>(token: string): Promise<Settled<T> | undefined> {
    return (await this.#jobs().peek(token)) as Settled<T> | undefined
  }

  /**
   * Whether the queue knows a job: it waits, runs, is a dead letter, or is done and not forgotten. Always true with
   * RabbitMQ, which cannot tell.
   *
   * @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_OPTION`
   */
  async has(token: string): Promise<boolean> {
    return this.#jobs().has(token)
  }

  /**
   * Cancels a job. True means that its outcome is `ERR_ABORTED`, whichever process dies afterwards. If the job runs,
   * `call.signal` aborts, its result is ignored, and {@link Dispatcher.outcome} waits until the handler has ended.
   * A dead letter is discarded. Returns false if the job is finished or unknown, and with RabbitMQ while it waits.
   *
   * @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_OPTION`
   */
  async cancel(token: string): Promise<boolean> {
    return this.#jobs().cancellations.cancel(checkToken(token), async (isStored) => {
      return (await this.#askWorker({ token, want: 'cancel', isStored })) !== undefined
    })
  }

  /**
   * Returns the last value that the handler of a running job has passed to `call.emit`; undefined before the first.
   *
   * @throws TelepathineError by rejection `ERR_OPTION`
   */
  async progress<T = unknown>(token: string): Promise<T | undefined> {
    this.#jobs()
    return (await this.#askWorker({ token: checkToken(token), want: 'progress' }))?.progress as T | undefined
  }

  /**
   * Has the jobs of a name wait until {@link Dispatcher.resume}. All peers begin no more of them within five seconds;
   * those that run go on. Workers of release 1.0.0 ignore this.
   *
   * @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_KEY`; `ERR_OPTION`, also with RabbitMQ
   */
  async pause(name: string): Promise<void> {
    return this.#jobs().pause(name, true)
  }

  /**
   * Sets how many jobs of a name may begin in a second, over all workers; Infinity removes the limit. The jobs are
   * spread evenly. All peers learn of it within five seconds. Workers of release 1.0.0 ignore it.
   *
   * @throws as {@link Dispatcher.pause}
   */
  async limit(name: string, perSecond: number): Promise<void> {
    return this.#jobs().limit(name, perSecond)
  }

  /** Ends the pause of a name. @throws as {@link Dispatcher.pause} */
  async resume(name: string): Promise<void> {
    return this.#jobs().pause(name, false)
  }

  /** Counts the jobs in the queue by name. @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_OPTION` */
  async queues(): Promise<QueueInfo[]> {
    return this.#jobs().queues()
  }

  /**
   * Lists the jobs of a name in one state, in pages. Only a queue in a folder has lists of others than those that run.
   *
   * @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_KEY`, `ERR_OPTION`
   */
  async jobs(name: string, options: JobsOptions = {}): Promise<JobsPage> {
    return this.#jobs().jobs(name, options, (question) => this.#askWorkers(question))
  }

  /**
   * Returns the dead letters of a name: jobs that failed in their last attempt. The oldest come first, except on
   * RabbitMQ.
   *
   * @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_KEY`, `ERR_OPTION`
   */
  async dead(name: string, options: DeadOptions = {}): Promise<DeadJob[]> {
    return this.#jobs().dead(name, options)
  }

  /**
   * Gives a dead letter all its attempts again. Returns false when the token is not that of a dead letter.
   *
   * @throws as {@link Dispatcher.dead}
   */
  async retry(token: string): Promise<boolean> {
    return this.#jobs().retry(token)
  }

  /**
   * Deletes a dead letter; its outcome is `ERR_ABORTED` from then on. Returns false when the token is not that of a
   * dead letter.
   *
   * @throws as {@link Dispatcher.dead}
   */
  async discard(token: string): Promise<boolean> {
    return this.#jobs().discard(token)
  }

  /**
   * Stores a schedule in the queue, which gives exactly one job for each of its times, however many peers define it. It
   * survives all peers. A changed definition replaces the one with the same `id`, which is the name by default. The
   * other methods take that id. The key of a job, `call.key`, ends with its time in ISO 8601.
   *
   * ```ts
   * await work.schedule('report', '0 3 * * *', { to: 'all' }, { timeZone: 'Europe/Berlin' })
   * ```
   *
   * @param when a cron expression of five to seven fields (the first of six are seconds), an interval in milliseconds
   * of at least 1,000, or a Date
   * @param input of each job, at most 64 KiB
   * @throws TelepathineError by rejection: `ERR_OPTION`, also with RabbitMQ, which has no schedules; `ERR_KEY`,
   * `ERR_VALUE`, `ERR_TOO_LARGE`, `ERR_QUEUE`
   */
  async schedule(name: string, when: ScheduleTimes, input?: unknown, options: ScheduleOptions = {}): Promise<void> {
    return this.#jobs().schedule(name, when, input, options)
  }

  /** All schedules in the queue. @throws TelepathineError by rejection `ERR_QUEUE`, `ERR_OPTION` */
  async schedules(): Promise<ScheduleInfo[]> {
    return this.#jobs().scheduler.list()
  }

  /** Removes a schedule. Returns false for an unknown name. @throws as {@link Dispatcher.schedules} */
  async unschedule(name: string): Promise<boolean> {
    return this.#jobs().scheduler.remove(name)
  }

  /**
   * Pauses a schedule. Times that pass meanwhile get no jobs. Returns false if there is no such schedule.
   *
   * @throws as {@link Dispatcher.schedules}
   */
  async pauseSchedule(name: string): Promise<boolean> {
    return this.#jobs().scheduler.pause(name, true)
  }

  /** Ends the pause of a schedule. Returns false for an unknown name. @throws as {@link Dispatcher.schedules} */
  async resumeSchedule(name: string): Promise<boolean> {
    return this.#jobs().scheduler.pause(name, false)
  }

  /**
   * Enqueues a job of a schedule now, also while it is paused. Returns its token; undefined if there is no such
   * schedule. With `overlap: 'skip'`, a job that waits or runs takes the place of the new one.
   *
   * @throws as {@link Dispatcher.schedules}
   */
  async runSchedule(name: string): Promise<string | undefined> {
    return this.#jobs().scheduler.trigger(name)
  }

  /**
   * Runs a function on one peer at a time: on this one, or on another that calls `lead` with the same name. When that
   * peer is gone, or its function has ended, the next one begins. An error of the function is an `error` event of the
   * peer.
   *
   * Returns a function that ends this: it aborts the signal, and resolves when the function has ended.
   *
   * If the process stands still, another peer may begin before `signal` aborts here; only `token` protects then, as for
   * {@link Queue.lock}.
   *
   * @throws TelepathineError `ERR_OPTION` without a queue, and with RabbitMQ, which has no locks; `ERR_KEY`,
   * `ERR_STOPPED`; `ERR_BUSY` while the peer closes its queue
   */
  lead(name: string, act: (hold: LockHold) => unknown): () => Promise<void> {
    nameBytes('name', name, 'ERR_KEY')
    if (typeof act !== 'function') throw refuse('leader function', act, 'a function')
    if (this.#stopped !== undefined) throw stoppedError()
    const jobs = this.#jobs()
    this.#checkKeepsQueue(jobs)
    const leader = jobs.lead(name, act, (thrown) => this.#report(thrown))
    const stop = (): Promise<void> => {
      this.#leading.delete(stop)
      return jobs.stopLeader(leader, `${JSON.stringify(name)} is not led here any more`)
    }
    this.#leading.add(stop)
    return stop
  }

  /** Whether this peer has a queue. */
  get hasQueue(): boolean {
    return this.#board.durable !== undefined
  }

  /** Whether a live peer consumes the durable jobs of a name. */
  isDurable(name: string): boolean {
    return this.#board.roster.endpoints(name).some(({ offer }) => offer.durable)
  }

  /** The live peers that serve a name, this one included, as far as they are known here. */
  workers(name: string): WorkerInfo[] {
    return this.#board.roster.endpoints(name).map(workerInfo)
  }

  /**
   * Whether any peer, or the given one, serves a name, even if it is dead at the moment. Distinguishes an absent
   * service from an unknown name.
   */
  knows(name: string, peer?: string): boolean {
    return this.#board.roster.knows(name, peer)
  }

  /**
   * Resolves once a live peer, or `count` of them, serves a name. After a start it takes a moment until they are known.
   *
   * @throws TelepathineError by rejection `ERR_TIMEOUT`, `ERR_ABORTED`, `ERR_STOPPED`, `ERR_OPTION`
   */
  async waitFor(name: string, options: WaitOptions = {}): Promise<void> {
    const settings = waitSettings(options)
    nameBytes('name', name, 'ERR_KEY')
    if (this.#stopped !== undefined) throw stoppedError()
    return this.#board.waitFor(this.#caller.admission, name, settings)
  }

  /**
   * A function that returns the load of this peer, called at most once a second. The value must be comparable, numbers
   * are best. Callers that select `least-loaded` use it, and {@link Dispatcher.workers} shows it.
   *
   * Default: the mean of the machine's load averages over 1, 5 and 15 minutes; 0 in a simulation.
   */
  get status(): (() => unknown) | undefined {
    return this.#board.status
  }

  /** As above; undefined for the default. */
  set status(status: (() => unknown) | undefined) {
    if (status !== undefined && typeof status !== 'function') {
      throw refuse('status', status, 'a function')
    }
    this.#board.status = status
  }

  /** Counters and gauges of all calls and jobs of this peer. */
  get stats(): WorkStats {
    const { client, server } = this.#board
    return {
      ...client.counts,
      ...server.counts,
      late: client.counts.late + server.counts.late,
      pending: client.pending,
      waiting: this.#caller.admission.waiting,
    }
  }

  /**
   * Stops the dispatcher; the peer goes on. Withdraws all services, gives the admitted calls `grace` milliseconds to
   * finish, and fails the calls made here with `ERR_STOPPED`.
   */
  stop(options?: WithdrawOptions): Promise<void> {
    if (this.#stopped === undefined) {
      this.#stopped = this.#stop(graceMs(options))
      this.#caller.isStopping = true
    }
    return this.#stopped
  }

  /** The same as {@link Dispatcher.stop}, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop()
  }

  async #stop(grace: number): Promise<void> {
    const board = this.#board
    const { admission } = this.#caller
    const leaders = [...this.#leading].map((stop) => stop())
    const ledLast = leaders.length === 0 ? undefined : settledWithin(board.port.clock, grace, leaders)
    const jobs = this.#ownJobs
    if (jobs !== undefined) {
      jobs.askers.delete(this.#askHolders)
      if (jobs.askers.size === 0) await this.#releaseQueue(jobs, grace)
    }
    const services = [...this.#services]
    await Promise.all([...services.map((service) => this.#withdraw(service, grace)), ledLast])
    const { clock, isRunning } = board.port
    if (services.length > 0 && isRunning) await awaited(clock, board.callersRedirected())
    this.#caller.isStopped = true
    board.durable?.stopWaits(admission, stoppedMessage)
    admission.stop(stoppedMessage)
    board.stopCalls(admission, stoppedMessage)
    board.leave(admission, stoppedMessage)
  }

  async #withdraw(service: Service, grace: number): Promise<void> {
    if (this.#services.delete(service)) this.#board.withdraw(service)
    await Promise.all([this.#board.durable?.withdraw(service, grace), this.#board.server.drain(service, grace)])
  }

  /** Reports an error of user code as an `error` event of the peer. */
  #report(thrown: unknown): void {
    const error = thrown instanceof Error ? thrown : new Error(String(thrown), { cause: thrown })
    if (this.#peer.listeners('error').length > 0) this.#peer.emit('error', error)
    else warnUnheard(error)
  }

  // ---- the queue, which all dispatchers of the peer share

  #jobs(): DurableJobs {
    if (this.#caller.isStopped) throw stoppedError()
    const { durable } = this.#board
    if (durable !== undefined) return durable
    const how = 'new Dispatcher(peer, { queue: await openQueue(url) })'
    throw new TelepathineError('ERR_OPTION', `${this.#peer.name} has no queue; create one with ${how}`)
  }

  #useQueue(queue: Queue): void {
    const board = this.#board
    try {
      this.#checkQueue(queue)
    } catch (error) {
      board.leave(this.#caller.admission, stoppedMessage)
      throw error
    }
    if (board.durable === undefined) {
      const {
        port,
        roster,
        server: { runner },
      } = board
      const { maxPayloadBytes, stacks } = this.#settings
      const jobs = new DurableJobs({ port, runner, roster, queue, maxPayloadBytes, stacks })
      board.durable = jobs
      // an engine's thread may have delivered the job before the question came: read its message first
      const isHeld = (asked: string | JobQuestion): Promise<boolean | JobAnswer> =>
        new Promise((resolve) =>
          port.clock.after(0, () => {
            resolve(typeof asked === 'string' ? jobs.isHeld(asked) : jobs.answer(asked))
          }),
        )
      board.offer(new Service(holdersName, isHeld, serviceSettings({})))
    }
    this.#ownJobs = board.durable
    this.#ownJobs.askers.add(this.#askHolders)
  }

  #checkQueue({ engine }: Queue): void {
    const { durable } = this.#board
    if (durable === undefined) return
    this.#checkKeepsQueue(durable)
    if (durable.engine === engine) return
    throw new TelepathineError('ERR_BUSY', `${this.#peer.name} has another queue, which all its dispatchers use`)
  }

  #checkKeepsQueue({ isStopping }: DurableJobs): void {
    if (!isStopping) return
    const how = 'wait for the stop() of the dispatcher that has it'
    throw new TelepathineError('ERR_BUSY', `${this.#peer.name} is closing its queue: ${how}`)
  }

  async #releaseQueue(jobs: DurableJobs, grace: number): Promise<void> {
    const { server } = this.#board
    await jobs.stop(grace)
    this.#board.durable = undefined
    const holders = server.services.get(holdersName)
    if (holders === undefined) return
    this.#board.withdraw(holders)
    await server.drain(holders, 0)
  }

  /** Asks all peers about a job. Resolves to the answer of the one that holds it. */
  async #askWorker(question: JobQuestion): Promise<JobAnswer | undefined> {
    return (await this.#askWorkers(question)).find(({ isHeld }) => isHeld)
  }

  async #askWorkers(question: JobQuestion): Promise<readonly JobAnswer[]> {
    const gathered = this.gather<JobAnswer | false>(holdersName, question, { ttl: askMs, allowEmpty: true })
    const { results } = await gathered.result()
    return [...results.values()].filter((answer) => answer !== false)
  }

  /** See {@link AskHolders}. */
  readonly #askHolders = async (token: string, withinMs: number): Promise<boolean | undefined> => {
    const livePeers = (): string[] =>
      this.workers(holdersName)
        .map(({ peer }) => peer)
        .filter((peer) => peer !== this.#peer.name)
    const asked = livePeers()
    if (asked.length === 0) return undefined
    const gathered = this.gather<boolean>(holdersName, token, { select: () => asked, ttl: withinMs, allowEmpty: true })
    const { results, missing } = await gathered.result()
    if ([...results.values()].includes(true)) return true
    const alive = new Set(livePeers())
    return missing.some(({ peer }) => alive.has(peer))
  }
}
