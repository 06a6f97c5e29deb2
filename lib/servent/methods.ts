import { invalidArgument } from '../common/arguments.js'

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

/** Stores exposed methods by their full dotted name. */
export class MethodRegistry<Method extends (...params: never[]) => unknown> {
  readonly #methods = new Map<string, Method>()

  /** @throws TelepathineError `ERR_KEY` for an invalid name, `ERR_OPTION` for a value that cannot be invoked */
  expose(name: string, value: Method | MethodTable): void {
    if (typeof name !== 'string' || name === '') {
      throw invalidArgument('name', name, 'a non-empty string', 'ERR_KEY')
    }
    if (typeof value === 'function') this.#methods.set(name, value)
    else if (typeof value === 'object' && value !== null) this.#exposeTable(name, value, [])
    else throw invalidArgument(name, value, 'a function or an object')
  }

  find(name: string): Method | undefined {
    return this.#methods.get(name)
  }

  names(): string[] {
    return [...this.#methods.keys()]
  }

  /**
   * Exposes the functions in a table and its nested tables.
   *
   * @param parents the enclosing tables, used to detect circular references
   */
  #exposeTable(prefix: string, table: MethodTable, parents: readonly MethodTable[]): void {
    if (parents.includes(table)) return
    for (const [name, value] of Object.entries(table)) {
      if (typeof value === 'function') this.#methods.set(`${prefix}.${name}`, value as Method)
      else if (typeof value === 'object' && value !== null) {
        this.#exposeTable(`${prefix}.${name}`, value as MethodTable, [...parents, table])
      }
    }
  }
}
