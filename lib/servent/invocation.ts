import { CallError, RemoteError } from '../work/index.js'
import { type MethodRegistry, MethodError, methodErrorCodes } from './methods.js'
import { type InvokeCallback, type Method, Reply, type ReplyDeps } from './peer.js'
import { callSafely } from './safely.js'
import { createUid } from './uid.js'

/**
 * Invokes a remote method by calling `request` with a new invocation ID. The result or error goes to `callback` if
 * there is one, and to the returned promise otherwise.
 */
export async function invoke(
  request: (id: string) => Promise<unknown>,
  method: string,
  params: readonly unknown[],
  callback: InvokeCallback | undefined,
  failed: (error: unknown) => void,
): Promise<unknown> {
  const id = createUid()
  try {
    const result = await request(id)
    if (callback === undefined) return result
    callSafely(() => callback(null, result as Record<string, unknown>, id), failed)
  } catch (thrown) {
    const error = toMethodError(thrown, method, params)
    if (callback === undefined) throw error
    callSafely(() => callback(error, undefined, id), failed)
  }
  return undefined
}

/** The dependencies that a servent provides to {@link serveInvocation}. */
export interface InvocationDeps extends Pick<ReplyDeps, 'peer' | 'broadcast'> {
  /** The method registries to search, in order. */
  readonly methods: readonly MethodRegistry<Method>[]
  /** Reports an error that was thrown after the response had already been sent. */
  onError(error: unknown): void
}

/**
 * Runs an invoked method and resolves to its response. The request comes from the network, so it is validated first.
 */
export function serveInvocation(request: readonly unknown[], deps: InvocationDeps): Promise<unknown> {
  const [id, name, params] = request
  return new Promise((resolve, reject) => {
    const rejectWith = (message: string, code: number): void => reject(Object.assign(new Error(message), { code }))
    if (typeof id !== 'string' || typeof name !== 'string') {
      return rejectWith('Invalid Request', methodErrorCodes.invalidRequest)
    }
    if (!Array.isArray(params)) return rejectWith('Invalid params.', methodErrorCodes.invalidParams)
    const method =
      deps.methods.map((each) => each.find(name)).find((found) => found !== undefined) ??
      (name === 'list' ? createListMethod(['list', ...deps.methods.flatMap((each) => each.names())]) : undefined)
    if (method === undefined) return rejectWith('Method not found.', methodErrorCodes.notFound)
    const { peer, broadcast } = deps
    const reply = new Reply({ id, method: name, params, peer, broadcast, resolve, reject })
    callSafely(
      () => Reflect.apply(method, reply, params),
      (thrown) => {
        if (!reply.fail(thrown)) deps.onError(thrown)
      },
    )
  })
}

function toMethodError(thrown: unknown, method: string, params: readonly unknown[]): Error {
  if (!(thrown instanceof CallError) || !(thrown.cause instanceof RemoteError)) return thrown as Error
  const { message, code = methodErrorCodes.internal } = thrown.cause
  return new MethodError(message, code, method, params, { cause: thrown.cause })
}

/** Creates the built-in `list` method, which returns the names of all methods. */
function createListMethod(names: readonly string[]): Method {
  return function list() {
    for (const name of names) this.set(name, 'function')
    this.set('Array', names).send()
  }
}
