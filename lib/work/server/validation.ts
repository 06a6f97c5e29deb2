/** Implements the `input` option of `serve`, which validates the input of each call and job before its handler runs. */
import { isThenable } from '../../common/arguments.js'
import type { StandardIssue, StandardResult, StandardSchema } from '../../common/standard-schema.js'
import type { Call, Handler } from '../types.js'

/**
 * Limits on a validation error: the number of issues reported (`maxIssues`), the depth of each path (`maxDepth`), and
 * the length of each key or message (`maxChars`).
 */
const maxIssues = 10
const maxDepth = 32
const maxChars = 200

/** A validation issue, in the form that the caller receives. */
interface InputIssue {
  readonly path: readonly (string | number)[]
  readonly message: string
}

/**
 * Thrown instead of running the handler if the input is invalid. The class isn't public, so user code can't throw it.
 */
export class InvalidInput extends Error {
  readonly code = 'ERR_VALUE'
  readonly data: { readonly issues: readonly InputIssue[] }

  constructor(service: string, found: readonly StandardIssue[]) {
    const issues = found.slice(0, maxIssues).map(toInputIssue)
    const [{ path, message } = { path: [], message: 'is invalid' }] = issues
    const more = found.length > 1 ? ` (and ${found.length - 1} more)` : ''
    super(`${JSON.stringify(service)} refused its input: ${formatPath(path)}: ${message}${more}`)
    this.name = 'InvalidInput'
    this.data = { issues }
  }
}

export function isInvalidInput(thrown: unknown): thrown is InvalidInput {
  try {
    return thrown instanceof InvalidInput
  } catch {
    // `instanceof` can throw for a proxy.
    return false
  }
}

/**
 * Wraps a handler so that it receives the schema's parsed output. Invalid input throws {@link InvalidInput} instead.
 */
export function withValidation(service: string, schema: StandardSchema, handler: Handler): Handler {
  const handle = (result: StandardResult<unknown>, call: Call): unknown => {
    if (result.issues) throw new InvalidInput(service, result.issues)
    return handler(result.value as never, call)
  }
  return (input, call) => {
    const result = schema['~standard'].validate(input)
    if (!isThenable(result)) return handle(result, call)
    return Promise.resolve(result).then((resolved) => {
      // Don't run the handler if the call was aborted during validation. A job that was requeued in the meantime may
      // already be running on another worker.
      call.signal.throwIfAborted()
      return handle(resolved, call)
    })
  }
}

function toInputIssue({ path = [], message }: StandardIssue): InputIssue {
  const keys = path.slice(0, maxDepth).map((step) => (typeof step === 'object' && step !== null ? step.key : step))
  // Use `Array.from` to get a plain array, because some libraries use an array subclass for paths.
  return {
    path: Array.from(keys, (key) => (typeof key === 'number' ? key : truncate(key))),
    message: truncate(message),
  }
}

function truncate(text: PropertyKey | object | null): string {
  // The keys of a `Map` can be objects.
  return (typeof text === 'object' ? '?' : String(text)).slice(0, maxChars)
}

/** Formats a path as a JavaScript expression, such as `input.items[0]["unit price"]`. */
function formatPath(path: InputIssue['path']): string {
  const steps = path.map((key) => (/^[a-z_$][\w$]*$/i.test(String(key)) ? `.${key}` : `[${JSON.stringify(key)}]`))
  return `input${steps.join('')}`
}
