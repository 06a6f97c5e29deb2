import { invalidArgument } from '../common/arguments.js'
import { checkOptionalFunction } from '../common/extra-arguments.js'

/** An object that maps names to {@link Method} functions or nested method tables. Other values are ignored. */
export interface MethodTable {
  readonly [name: string]: unknown
}

/** Error codes for invocations. As in partition.io, they are the JSON-RPC codes without the minus sign. */
export const methodErrorCodes = {
  invalidRequest: 32600,
  notFound: 32601,
  invalidParams: 32602,
  internal: 32603,
} as const

/** Indicates that a remote method responded with an error, or doesn't exist (code 32601, `Method not found.`). */
export class MethodError extends Error {
  /** The code passed to {@link Reply.error}, the thrown error's code, or a built-in code from 32600 to 32603. */
  readonly code: string | number
  /** The name of the method that was invoked. */
  readonly method: string
  /** The parameters that the method was invoked with. */
  readonly params: readonly unknown[]

  constructor(
    message: string,
    code: string | number,
    method: string,
    params: readonly unknown[],
    options?: ErrorOptions,
  ) {
    super(message, options)
    this.name = 'MethodError'
    this.code = code
    this.method = method
    this.params = params
  }
}

/** @throws TelepathineError `ERR_KEY` for an invalid method name, `ERR_OPTION` for another invalid argument */
export function checkInvocation(method: unknown, params: unknown, callback: unknown): void {
  checkName('method', method)
  if (!Array.isArray(params ?? [])) throw invalidArgument('params', params, 'an array')
  checkOptionalFunction('callback', callback)
}

/** @throws TelepathineError `ERR_KEY` */
export function checkName(label: string, name: unknown): void {
  if (typeof name !== 'string' || name === '') throw invalidArgument(label, name, 'a non-empty string', 'ERR_KEY')
}

/** Stores exposed methods by their full dotted name. */
export class MethodRegistry<Method extends (...params: never[]) => unknown> {
  readonly #methods = new Map<string, Method>()

  /** @throws TelepathineError `ERR_KEY` for an invalid name, `ERR_OPTION` for a value that cannot be invoked */
  expose(name: string, value: Method | MethodTable): void {
    checkName('name', name)
    const methods = [...findMethods(name, value, [])]
    if (methods.length === 0)
      throw invalidArgument(name, value, 'a function, or an object with functions as own properties')
    for (const [path, method] of methods) this.#methods.set(path, method as Method)
  }

  find(name: string): Method | undefined {
    return this.#methods.get(name)
  }

  names(): string[] {
    return [...this.#methods.keys()]
  }
}

/**
 * Yields a function, or the functions in a table and its nested tables, each with its dotted name.
 *
 * @param parents the enclosing tables, used to detect circular references
 */
function* findMethods(path: string, value: unknown, parents: readonly object[]): Generator<[string, unknown]> {
  if (typeof value === 'function') yield [path, value]
  if (typeof value !== 'object' || value === null || parents.includes(value)) return
  for (const [name, each] of Object.entries(value)) yield* findMethods(`${path}.${name}`, each, [...parents, value])
}
