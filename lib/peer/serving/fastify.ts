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

/** The part of an instance's private state that is used here. */
interface FastifyState {
  listening: boolean
  readonly closing: boolean
}

function getFastifyState(fastify: FastifyInstance): FastifyState | undefined {
  const key = Object.getOwnPropertySymbols(fastify).find(({ description }) => description === 'fastify.state')
  return key === undefined ? undefined : (Reflect.get(fastify, key) as FastifyState)
}

/** Marks the options of our own call of Fastify's `listen`. */
const sharedPortMarker = Symbol('telepathine shared port')

const apps = new WeakMap<object, FastifyApp>()

/**
 * The Fastify instance of a server that shares a port. Fastify runs `onListen` and honours `forceCloseConnections` only
 * after its own `listen`, so this class calls that.
 */
export class FastifyApp {
  readonly #fastify: FastifyInstance
  #isReady = false
  #hasListened = false
  #address: () => AddressInfo | undefined = () => undefined

  /** Returns the instance that owns a server, if any. `address` returns the shared port while it is open. */
  static attach(server: Server, address: () => AddressInfo | undefined): FastifyApp | undefined {
    const app = apps.get(server)
    if (app !== undefined) {
      app.#address = address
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
    // Only the user may call `ready()`: it forbids further routes, and never resolves within a plugin.
    fastify.addHook('onReady', () => {
      this.#isReady = true
      this.listen()
    })
  }

  /** Lets Fastify listen, once it is ready and the port is open. */
  listen(): void {
    const address = this.#address()
    if (address === undefined || !this.#isReady || this.#hasListened) return
    if (getFastifyState(this.#fastify)?.closing === true) return
    this.#hasListened = true
    // It fails if Fastify has listened before, or if `ready()` fails, whose caller gets that error.
    this.#fastify.listen({ port: address.port, host: address.address, [sharedPortMarker]: true }).catch(() => undefined)
  }

  /** Answers a call of the server's `listen` if it results from {@link FastifyApp.listen}. */
  interceptListen(options: unknown): boolean {
    if (typeof options !== 'object' || options === null || !(sharedPortMarker in options)) return false
    const { server } = this.#fastify
    // Fastify has just added its listener. The others get the event from the peer, and must not get it twice.
    if (this.#address() !== undefined) server.rawListeners('listening').at(-1)?.call(server)
    return true
  }

  /** Fastify listens only once. Our call must not use that up, but `close` needs its effect until the user listens. */
  #allowListenAfterStop(): void {
    const fastify = this.#fastify
    const { listen } = fastify
    fastify.listen = (...options) => {
      const state = getFastifyState(fastify)
      if (this.#hasListened && this.#address() === undefined && state?.closing === false) {
        this.#hasListened = false
        state.listening = false
      }
      return listen.apply(fastify, options)
    }
  }

  /** Before `ready()`, Fastify skips hooks and schemas, and throws at some requests, which would end the process. */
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

// A server has no reference to its instance. Fastify announces each new one here, for instrumentation.
subscribe('fastify.initialization', (message) => {
  const { fastify } = message as { fastify: FastifyInstance }
  apps.set(fastify.server, new FastifyApp(fastify))
})
