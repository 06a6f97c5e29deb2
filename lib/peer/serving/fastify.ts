import { subscribe } from 'node:diagnostics_channel'
import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import type { AddressInfo, Socket } from 'node:net'
import { warnOnce } from '../../common/warnings.js'

/** The part of a Fastify instance that is used here. */
interface FastifyInstance {
  readonly server: Server
  addHook(name: 'onReady', hook: () => void): unknown
  listen: (...options: unknown[]) => Promise<unknown>
}

/** The part of a Fastify instance's private state that is used here. */
interface FastifyState {
  listening: boolean
  readonly closing: boolean
}

function getFastifyState(fastify: FastifyInstance): FastifyState | undefined {
  const key = Object.getOwnPropertySymbols(fastify).find(({ description }) => description === 'fastify.state')
  return key === undefined ? undefined : (Reflect.get(fastify, key) as FastifyState)
}

/** A key that marks the options object when this module, rather than the user, calls Fastify's `listen`. */
const sharedPortMarker = Symbol('telepathine shared port')

const appsByServer = new WeakMap<object, FastifyApp>()

/**
 * Wraps the Fastify instance of a server that shares a peer's port. This class calls Fastify's `listen`, because
 * Fastify doesn't run `onListen` hooks or honor `forceCloseConnections` otherwise.
 */
export class FastifyApp {
  readonly #fastify: FastifyInstance
  #isReady = false
  #hasListened = false
  #getAddress: () => AddressInfo | undefined = () => undefined

  /**
   * Connects a server's Fastify instance to the shared port and returns its wrapper, or undefined if the server has
   * none.
   *
   * @param address returns the address of the shared port, or undefined while it is closed
   */
  static attach(server: Server, address: () => AddressInfo | undefined): FastifyApp | undefined {
    const app = appsByServer.get(server)
    if (app !== undefined) {
      app.#getAddress = address
      app.#allowListenAfterStop()
      if (!app.#isReady) app.#rejectUntilReady()
    } else if (server.listeners('clientError').some(({ name }) => name === 'bound defaultClientErrorHandler')) {
      const cause = 'option server belongs to a Fastify instance that was created before telepathine was imported'
      warnOnce('server fastify', `${cause}, so onListen and forceCloseConnections do not work: import it first`)
    }
    return app
  }

  constructor(fastify: FastifyInstance) {
    this.#fastify = fastify
    // Leave calling `ready()` to the user, because it prevents adding more routes and never resolves inside a plugin.
    fastify.addHook('onReady', () => {
      this.#isReady = true
      this.listen()
    })
  }

  /** Calls Fastify's `listen` once Fastify is ready and the port is open. */
  listen(): void {
    const address = this.#getAddress()
    if (address === undefined || !this.#isReady || this.#hasListened) return
    if (getFastifyState(this.#fastify)?.closing === true) return
    this.#hasListened = true
    // Errors can be ignored. Either `listen` was already called, or `ready()` failed and has reported the error to the
    // code that called it.
    this.#fastify.listen({ port: address.port, host: address.address, [sharedPortMarker]: true }).catch(() => undefined)
  }

  /**
   * Handles a call to the server's `listen` that was triggered by {@link FastifyApp.listen}, without opening a port.
   * Returns false for any other call.
   */
  interceptListen(options: unknown, callback: unknown): boolean {
    if (typeof options !== 'object' || options === null || !(sharedPortMarker in options)) return false
    const { server } = this.#fastify
    // Call only the `listening` listener that Fastify has just added. The peer emits that event to the other listeners,
    // which must not get it twice. Early releases of Fastify 4 pass their listener as a callback instead.
    const listener = typeof callback === 'function' ? callback : server.rawListeners('listening').at(-1)
    if (this.#getAddress() !== undefined) listener?.call(server)
    return true
  }

  /**
   * Lets the user call `fastify.listen` after the peer has stopped. Fastify allows only one `listen` call, which this
   * class has already made, so its `listening` flag has to be reset. That can't be done earlier, because
   * `fastify.close` relies on the flag.
   */
  #allowListenAfterStop(): void {
    const fastify = this.#fastify
    const { listen } = fastify
    fastify.listen = (...options) => {
      const state = getFastifyState(fastify)
      if (this.#hasListened && this.#getAddress() === undefined && state?.closing === false) {
        this.#hasListened = false
        state.listening = false
      }
      return listen.apply(fastify, options)
    }
  }

  /**
   * Responds with 503 until `ready()`. Before then, Fastify skips hooks and schemas, and throws on some requests, which
   * would crash the process.
   */
  #rejectUntilReady(): void {
    const { server } = this.#fastify
    const emit: (name: string, ...values: unknown[]) => boolean = server.emit.bind(server)
    server.emit = (name: string, ...values: unknown[]) => {
      if (this.#isReady || (name !== 'request' && name !== 'upgrade')) return emit(name, ...values)
      const remedy = 'await fastify.ready(), or with Nest app.getHttpAdapter().getInstance().ready()'
      warnOnce('server ready', `a request got status 503, because Fastify is not ready: ${remedy}`)
      if (name === 'request') {
        const [, response] = values as [IncomingMessage, ServerResponse]
        response.writeHead(503).end()
      } else {
        const [, socket] = values as [IncomingMessage, Socket]
        socket.on('error', () => undefined)
        socket.end('HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\r\n', () => socket.destroy())
      }
      return true
    }
  }
}

// A server has no reference to its Fastify instance, but Fastify publishes each new instance on this diagnostics
// channel.
subscribe('fastify.initialization', (message) => {
  const { fastify } = message as { fastify: FastifyInstance }
  appsByServer.set(fastify.server, new FastifyApp(fastify))
})
