import { CallError, RemoteError } from '../work/index.js'
import { type Methods, MethodError, methodCodes } from './methods.js'
import { type InvokeCallback, type Method, Reply, type ReplyDeps } from './peer.js'
import { attempt } from './safely.js'
import { uid } from './uid.js'

/** Sends an invocation with `request`, and passes the result to the callback, or else to the returned promise. */
export async function invoke(
  request: (id: string) => Promise<unknown>,
  method: string,
  params: readonly unknown[],
  callback: InvokeCallback | undefined,
  failed: (error: unknown) => void,
): Promise<unknown> {
  const id = uid()
  try {
    const result = await request(id)
    if (callback === undefined) return result
    attempt(() => callback(null, result as Record<string, unknown>, id), failed)
  } catch (thrown) {
    const error = errorOf(thrown, method, params)
    if (callback === undefined) throw error
    attempt(() => callback(error, undefined, id), failed)
  }
  return undefined
}

/** What {@link serveInvocation} needs from its servent. */
export interface ServedDeps extends Pick<ReplyDeps, 'peer' | 'broadcast'> {
  /** Searched in this order. */
  readonly methods: readonly Methods<Method>[]
  /** Reports an error that can no longer be sent as the answer. */
  failed(error: unknown): void
}

/** Runs an invoked method and resolves with its reply. The request comes from the network and is checked first. */
export function serveInvocation(request: readonly unknown[], deps: ServedDeps): Promise<unknown> {
  const [id, name, params] = request
  return new Promise((resolve, reject) => {
    const refuse = (message: string, code: number): void => reject(Object.assign(new Error(message), { code }))
    if (typeof id !== 'string' || typeof name !== 'string') {
      return refuse('Invalid Request', methodCodes.invalidRequest)
    }
    if (!Array.isArray(params)) return refuse('Invalid params.', methodCodes.invalidParams)
    const method =
      deps.methods.map((each) => each.find(name)).find((found) => found !== undefined) ??
      (name === 'list' ? listOf(['list', ...deps.methods.flatMap((each) => each.names())]) : undefined)
    if (method === undefined) return refuse('Method not found.', methodCodes.notFound)
    const { peer, broadcast } = deps
    const reply = new Reply({ id, method: name, params, peer, broadcast, resolve, reject })
    attempt(
      () => Reflect.apply(method, reply, params),
      (thrown) => {
        if (!reply.fail(thrown)) deps.failed(thrown)
      },
    )
  })
}

function errorOf(thrown: unknown, method: string, params: readonly unknown[]): Error {
  if (!(thrown instanceof CallError) || !(thrown.cause instanceof RemoteError)) return thrown as Error
  const { message, code = methodCodes.internal } = thrown.cause
  return new MethodError(message, code, method, params, { cause: thrown.cause })
}

/** Creates the built-in method `list`, which returns the names of all methods. */
function listOf(names: readonly string[]): Method {
  return function list() {
    for (const name of names) this.set(name, 'function')
    this.set('Array', names).send()
  }
}
