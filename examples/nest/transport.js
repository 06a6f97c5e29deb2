// A transport for NestJS. `@MessagePattern` and `@EventPattern` work between all processes of a cluster.
import { createHash } from 'node:crypto'
import { BaseRpcContext, ClientProxy, Server } from '@nestjs/microservices'

/** The servers of this process that listen. A peer does not hear its own events, so its client passes them on. */
const servers = new Set()

/** Nest's transports send JSON, and applications rely on `toJSON` to hide fields. */
const asJSON = (value) => JSON.parse(JSON.stringify({ value })).value

/** The name of a service has 1 to 200 bytes; a pattern may have any number. */
const nameOf = (pattern) =>
  pattern !== '' && Buffer.byteLength(pattern) <= 200 ? pattern : createHash('sha256').update(pattern).digest('hex')

/** The value of `@Ctx()`. Only a message has a call. */
export class TelepathineContext extends BaseRpcContext {
  getPattern = () => this.args[0]
  getCall = () => this.args[1]
}

/** For `createMicroservice(AppModule, { strategy: new TelepathineServer(peer, work) })`. */
export class TelepathineServer extends Server {
  #endings = []

  constructor(peer, work) {
    super()
    this.peer = peer
    this.work = work
  }

  listen(done) {
    for (const [pattern, handler] of this.messageHandlers) {
      const name = nameOf(pattern)
      // `hear` takes a star for a wildcard, Nest does not
      this.#endings.push(this.peer.hear(name, (data) => this.peer.event === name && this.receive(pattern, data)))
      if (handler.isEventHandler) continue
      // each open stream takes a slot
      const withdraw = this.work.serve(name, this.#answer.bind(this, pattern), { concurrency: 100_000 })
      this.#endings.push(() => withdraw({ grace: 5_000 }))
    }
    servers.add(this)
    this._status$.next('connected')
    done()
  }

  /** The peer and the dispatcher go on: the application may still use them. */
  async close() {
    servers.delete(this)
    await Promise.all(this.#endings.splice(0).map((end) => end()))
    this._status$.next('disconnected')
  }

  on = (event, listener) => this.peer.on(event, listener)
  unwrap = () => this.peer

  /** Handles an event, if this server has its pattern. */
  receive(pattern, data) {
    if (!this.messageHandlers.has(pattern)) return
    this.handleEvent(pattern, { data }, new TelepathineContext([pattern])).catch((error) => this.handleError(error))
  }

  #answer(pattern, data, call) {
    const context = new TelepathineContext([pattern, call])
    return this.onProcessingStartHook(this.transportId, context, async () => {
      const values = this.transformToObservable(await this.messageHandlers.get(pattern)(data, context))
      call.signal.throwIfAborted()
      let subscription
      return new Promise((resolve, reject) => {
        call.signal.addEventListener('abort', () => reject(call.signal.reason))
        // `send` passes one packet at a time, so an error cannot overtake the values before it
        subscription = this.send(values, async ({ err, response, isDisposed }) => {
          try {
            if (err) throw Object.assign(new Error(err.message ?? 'failed'), { data: { rpcError: asJSON(err) } })
            if (isDisposed) resolve(asJSON(response))
            else await call.emit(asJSON(response))
          } catch (error) {
            reject(error)
          }
        })
      }).finally(() => {
        subscription?.unsubscribe()
        this.onProcessingEndHook?.(this.transportId, context)
      })
    })
  }
}

/** Sends messages to one of the processes that handle them, and events to all. */
export class TelepathineClient extends ClientProxy {
  /** The callbacks of the messages under way. */
  #pending = new Set()

  constructor(peer, work) {
    super()
    this.peer = peer
    this.work = work
  }

  async connect() {
    await this.peer.joined()
    this._status$.next('connected')
  }

  close() {
    for (const callback of this.#pending) callback({ err: new Error('Connection closed') })
    this._status$.next('disconnected')
  }

  on = (event, listener) => this.peer.on(event, listener)
  unwrap = () => this.peer

  publish({ pattern, data }, callback) {
    const responses = this.work.stream(nameOf(this.normalizePattern(pattern)), asJSON(data))
    const relay = async () => {
      for await (const response of responses) callback({ response })
      callback({ isDisposed: true })
    }
    this.#pending.add(callback)
    relay().catch((error) => callback({ err: error.cause?.data?.rpcError ?? error }))
    return () => {
      this.#pending.delete(callback)
      void responses.return()
    }
  }

  async dispatchEvent({ pattern, data }) {
    const route = this.normalizePattern(pattern)
    // a process that starts later must not handle the event again
    this.peer.say(nameOf(route), asJSON(data), { newcomers: false })
    for (const server of servers) if (server.peer === this.peer) server.receive(route, asJSON(data))
  }
}
