import { outsideRequest } from '../../common/async/context.js'
import { isThenable } from '../../common/arguments.js'
import { deferred, type Deferred, sleep } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'
import { codeOf, messageOf } from '../../common/thrown.js'
import { runHandler } from '../../work/server/handler.js'
import type { Act } from '../definition.js'
import { pauseMs } from '../pause.js'
import type { Loaded } from '../store/store.js'
import { type Changes, Turn } from '../turn.js'
import type { CloseReason } from '../types.js'
import { Answer, labelOf, moved, refused, type Reply } from '../wire.js'
import { Cell } from './cell.js'
import type { Idler } from './idlers.js'
import { Line } from './line.js'
import { type EntityOwner, OpenEntity } from './open-entity.js'
import { graceMsDefault, type Home } from './parts.js'
import { errorReply, noResult, type Outcome, resultReply } from './replies.js'

/** A call of a method. */
export interface Invocation {
  readonly turn: Turn
  readonly act: Act
  readonly args: readonly unknown[]
  /** Size of the encoded arguments. */
  readonly bytes: number
  /** Receives what the method or the `open` hook throws, if no caller does. */
  readonly report?: (thrown: unknown) => void
}

/** One entity from its opening to its closing. It runs one turn at a time. */
export class Instance implements Idler, EntityOwner {
  idleGroup: Idler['idleGroup']
  running: Turn | undefined
  readonly #home: Home
  readonly #key: string
  /** Both undefined until it is open. */
  #cell: Cell | undefined
  #entity: OpenEntity | undefined
  /** Whether it has got as far as running calls. */
  #isOpen = false
  /** The turn that has the entity, also while a state is loaded or stored for it. */
  #holder: Turn | undefined
  #line: Line | undefined
  #usedAt = 0
  #controller: AbortController | undefined
  /** Ends the wait for the running turn. */
  #giveUp: (() => void) | undefined
  /** Set once it must close. */
  #closed: Deferred<void> | undefined
  /** Why the signal has aborted. */
  #ending: CloseReason | undefined

  constructor(home: Home, key: string) {
    this.#home = home
    this.#key = key
  }

  get isKept(): boolean {
    return this.#cell?.isKept === true
  }

  /** Whether a call has it, also while its state is loaded or stored. */
  get hasCall(): boolean {
    return this.#holder?.isCall === true
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController()
    if (this.#ending !== undefined) this.#controller.abort(this.#reason())
    return this.#controller.signal
  }

  /** Runs a call in its turn. Undefined means that the instance has closed before, and the call was not begun. */
  call(invocation: Invocation): Outcome | Promise<Outcome | undefined> {
    if (this.#holder !== undefined) return this.#refusal(invocation) ?? this.#callInLine(invocation)
    this.#holder = invocation.turn
    const outcome = this.#cell === undefined ? this.#openAndRun(invocation) : this.#run(invocation)
    return outcome instanceof Promise ? outcome.then((late) => this.#leave(late)) : this.#leave(outcome)
  }

  /** Closes after the present turn. Resolves when it has closed. */
  close(): Promise<void> {
    if (this.#home.isClosing) this.#line?.dismiss()
    if (this.#closed === undefined) {
      this.#closed = deferred()
      if (this.#holder === undefined) void this.#close()
    }
    return this.#closed.promise
  }

  /** The entity may have another owner: aborts the present turn, stores nothing more, and closes. */
  lose(): Promise<void> {
    if (this.#cell !== undefined) this.#cell.isLost = true
    this.#end('lost')
    ;(this.running ?? this.#holder)?.abort(this.#reason())
    return this.close()
  }

  /** Like {@link Instance.lose}, and does not wait for the running code. */
  abandon(): void {
    void this.lose()
    this.#giveUp?.()
  }

  closeIfIdle(): void {
    const { clock, definition } = this.#home.host
    if (this.#holder !== undefined || this.#closed !== undefined || this.isKept) return
    if (clock.now() >= this.#usedAt + definition.idleMs) void this.close()
    else this.#watchIdle()
  }

  // ---- the line

  #refusal({ turn, bytes }: Invocation): Reply | undefined {
    const { definition, settings, counts, maxHeldBytes } = this.#home.host
    const label = (): string => labelOf(definition.name, this.#key)
    if (this.running?.id !== undefined && turn.chain.includes(this.running.id)) {
      return refused('ERR_DENIED', `the calls form a cycle: ${label()} runs the call that has led to this one`)
    }
    if ((this.#line?.length ?? 0) >= settings.waitingMax) {
      return refused('ERR_BUSY', `maxWaiting is ${settings.waitingMax}, and so many calls wait for ${label()}`)
    }
    if (counts.waitingBytes + bytes <= maxHeldBytes) return undefined
    return refused('ERR_BUSY', `maxHeldBytes is ${maxHeldBytes}, and the waiting calls of ${definition.name} fill it`)
  }

  async #callInLine(invocation: Invocation): Promise<Outcome | undefined> {
    this.#line ??= new Line(this.#home.host.counts)
    if (!(await this.#line.wait(invocation.turn, invocation.bytes))) return undefined
    return this.#leave(await (this.#cell === undefined ? this.#openAndRun(invocation) : this.#run(invocation)))
  }

  /** Passes the entity on. */
  #leave(outcome: Outcome): Outcome {
    if (this.#cell?.isLost === true) this.#end('lost')
    if (this.#ending !== undefined || this.#home.isClosing) this.#closed ??= deferred()
    this.#holder = this.#closed === undefined ? this.#line?.admit() : undefined
    if (this.#holder !== undefined) return outcome
    if (this.#closed !== undefined || this.#cell === undefined) {
      void this.#close()
    } else {
      this.#line = undefined
      this.#usedAt = this.#home.host.clock.now()
      this.#watchIdle()
    }
    return outcome
  }

  #watchIdle(): void {
    if (!this.isKept) this.#home.host.idlers.watch(this, this.#usedAt)
  }

  // ---- opening and closing

  async #openAndRun(invocation: Invocation): Promise<Outcome> {
    const { host } = this.#home
    const { version, open, name } = host.definition
    let cell: Cell
    const loaded = await this.#load(invocation.turn)
    if (!('revision' in loaded)) return loaded
    if (loaded.state !== undefined && loaded.state.version > version) {
      const what = `the state of ${labelOf(name, this.#key)} has version ${loaded.state.version}`
      return refused('ERR_VALUE', `${what}, and its host has version ${version}: deploy the later one there`)
    }
    try {
      cell = new Cell(this.#home, this.#key, loaded)
    } catch (error) {
      invocation.report?.(error)
      return errorReply(host, error)
    }
    this.#cell = cell
    this.#entity = new OpenEntity(this, cell)
    const turn = new Turn(invocation.turn.chain)
    let hasOpened = false
    const act: Act = async (entity) => {
      await cell.migrate(turn)
      // an async migrate may have been given up
      if (turn.isFinished) return
      await open?.(entity)
      hasOpened = true
    }
    const isNeeded = open !== undefined || (loaded.state?.version ?? version) !== version
    const outcome = isNeeded ? await this.#runHook(turn, act, invocation.report) : undefined
    this.#isOpen = outcome === undefined
    if (outcome === undefined) return this.#run(invocation)
    if (!hasOpened) this.#entity = undefined
    const isLost = !cell.isValid()
    this.#end('lost')
    cell.isLost = true
    return isLost ? moved : outcome
  }

  /** Tries as long as the caller waits. */
  async #load(turn: Turn): Promise<Loaded | Reply> {
    const { ownership, host } = this.#home
    const beganAt = host.clock.now()
    const isWanted = (): boolean => !turn.isAborted && this.#closed === undefined && ownership.isValid()
    while (isWanted()) {
      try {
        const loaded = await ownership.load(this.#key)
        if (loaded !== undefined) return isWanted() ? loaded : moved
      } catch (error) {
        if (codeOf(error) === 'ERR_VALUE') return refused('ERR_VALUE', messageOf(error))
      }
      await sleep(host.clock, pauseMs(host.clock.now() - beganAt))
    }
    return moved
  }

  async #close(): Promise<void> {
    const { definition, idlers, report } = this.#home.host
    const closed = (this.#closed ??= deferred())
    const turn = new Turn()
    this.#holder = turn
    idlers.remove(this)
    if (this.#cell?.isValid() === false) this.#end('lost')
    const reason = this.#end(this.#home.isClosing ? 'moving' : 'idle')
    const { close } = definition
    if (close !== undefined && this.#entity !== undefined) {
      const failure = await this.#runHook(turn, async (entity) => void (await close(entity, reason)), report)
      if (Array.isArray(failure) && failure[0] === Answer.failed && failure[3] && this.#cell?.isValid() === true) {
        report(new TelepathineError(failure[1], failure[2]))
      }
    }
    if (this.#cell !== undefined) this.#cell.isLost = true
    this.#home.closed(this.#key, this.isKept, this.#isOpen)
    this.#line?.dismiss()
    closed.resolve()
  }

  /** Aborts the signal. The first reason counts. */
  #end(ending: CloseReason): CloseReason {
    this.#ending ??= ending
    if (this.#controller !== undefined) outsideRequest(() => this.#controller?.abort(this.#reason()))
    return this.#ending
  }

  #reason(): TelepathineError {
    const label = labelOf(this.#home.host.definition.name, this.#key)
    if (this.#ending !== 'lost') return new TelepathineError('ERR_STOPPED', `${label} closes`)
    return new TelepathineError('ERR_PEER_LOST', `${label} may have another owner`)
  }

  // ---- turns

  #run(invocation: Invocation): Outcome | Promise<Outcome> {
    if (invocation.turn.isAborted || this.#closed !== undefined || this.#cell?.isValid() !== true) return moved
    return this.#execute(invocation)
  }

  /** Resolves to the failure, if there is one. */
  async #runHook(turn: Turn, act: Act, report: Invocation['report']): Promise<Outcome | undefined> {
    const cancel = this.#home.host.clock.after(graceMsDefault, () => this.abandon())
    // A hook belongs to the entity, and its timers outlast the call that opens or closes it.
    const outcome = await outsideRequest(() =>
      this.#execute({ turn, act, args: [], bytes: 0, ...(report && { report }) }),
    )
    cancel()
    return outcome === noResult ? undefined : outcome
  }

  #execute(invocation: Invocation): Outcome | Promise<Outcome> {
    const { turn, act, args } = invocation
    this.running = turn
    let returned: unknown
    try {
      returned = runHandler(turn, () => act(this.#entity as OpenEntity, ...args))
      if (isThenable(returned)) return this.#await(invocation, returned)
    } catch (error) {
      return this.#threw(invocation, error)
    }
    return this.#returned(invocation, returned)
  }

  #await(invocation: Invocation, promise: PromiseLike<unknown>): Promise<Outcome> {
    const { turn } = invocation
    return new Promise((resolve) => {
      let cancelTimer: (() => void) | undefined
      const settle = (conclude: () => Outcome | Promise<Outcome>): void => {
        if (turn.isFinished) return
        cancelTimer?.()
        this.#giveUp = turn.onAbort = undefined
        resolve(conclude())
      }
      this.#giveUp = () => settle(() => this.#returned(invocation, undefined))
      turn.onAbort = () => (cancelTimer = this.#home.host.clock.after(graceMsDefault, () => this.abandon()))
      Promise.resolve(promise).then(
        (result) => settle(() => this.#returned(invocation, result)),
        (error) => settle(() => this.#threw(invocation, error)),
      )
    })
  }

  #returned(invocation: Invocation, result: unknown): Outcome | Promise<Outcome> {
    const { turn } = invocation
    const cell = this.#cell as Cell
    const changes = this.#finish(turn)
    // the caller of an aborted turn is gone, unless the entity was lost
    if (turn.isAborted) return cell.lostReply()
    let reply: Outcome
    try {
      reply = resultReply(this.#home.host, result)
    } catch (error) {
      return this.#threw(invocation, error)
    }
    const failure = cell.commit(changes)
    return failure instanceof Promise ? failure.then((late) => late ?? reply) : (failure ?? reply)
  }

  #threw({ turn, report }: Invocation, thrown: unknown): Outcome {
    const cell = this.#cell as Cell
    this.#finish(turn)
    report?.(thrown)
    // an error shows the state as a result does
    return cell.isValid() ? errorReply(this.#home.host, thrown) : cell.lostReply()
  }

  #finish(turn: Turn): Changes {
    this.running = undefined
    return turn.finish()
  }
}
