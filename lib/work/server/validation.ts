/** The option `input` of `serve`: checks the input of each call and job before its handler runs. */
import { isThenable } from '../../common/arguments.js'
import type { StandardIssue, StandardResult, StandardSchema } from '../../common/standard-schema.js'
import type { Call, Handler } from '../types.js'

/** Most mistakes that the caller learns of, most keys in the path of one, and the longest key or message. */
const maxIssues = 10
const maxDepth = 32
const maxChars = 200

/** A mistake in an input, as the caller gets it. */
interface InputIssue {
  readonly path: readonly (string | number)[]
  readonly message: string
}

/** Takes the place of a handler's error if the handler did not run. Users cannot throw it. */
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
    // a proxy may throw when it is read
    return false
  }
}

/** A handler that passes on what the schema makes of its input, and throws {@link InvalidInput} for the rest. */
export function withValidation(service: string, schema: StandardSchema, handler: Handler): Handler {
  const handle = (result: StandardResult<unknown>, call: Call): unknown => {
    if (result.issues) throw new InvalidInput(service, result.issues)
    return handler(result.value as never, call)
  }
  return (input, call) => {
    const result = schema['~standard'].validate(input)
    if (!isThenable(result)) return handle(result, call)
    return Promise.resolve(result).then((resolved) => {
      // a job that was given back meanwhile may be running elsewhere
      call.signal.throwIfAborted()
      return handle(resolved, call)
    })
  }
}

function toInputIssue({ path = [], message }: StandardIssue): InputIssue {
  const keys = path.slice(0, maxDepth).map((step) => (typeof step === 'object' && step !== null ? step.key : step))
  // `Array.from`, as some libraries have a class of their own for paths
  return {
    path: Array.from(keys, (key) => (typeof key === 'number' ? key : truncate(key))),
    message: truncate(message),
  }
}

function truncate(text: PropertyKey | object | null): string {
  // the keys of a Map can be objects
  return (typeof text === 'object' ? '?' : String(text)).slice(0, maxChars)
}

/** A path as in JavaScript: `input.items[0]["unit price"]`. */
function formatPath(path: InputIssue['path']): string {
  const steps = path.map((key) => (/^[a-z_$][\w$]*$/i.test(String(key)) ? `.${key}` : `[${JSON.stringify(key)}]`))
  return `input${steps.join('')}`
}
