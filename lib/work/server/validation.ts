/** The option `input` of `serve`: checks the input of each call and job before its handler runs. */
import { isThenable } from '../../common/arguments.js'
import type { StandardIssue, StandardResult, StandardSchema } from '../../common/standard-schema.js'
import type { Call, Handler } from '../types.js'

/** Most mistakes that the caller learns of, most keys in the path of one, and the longest key or message. */
const issuesMax = 10
const depthMax = 32
const charsMax = 200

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
    const issues = found.slice(0, issuesMax).map(issueOf)
    const [{ path, message } = { path: [], message: 'is invalid' }] = issues
    const more = found.length > 1 ? ` (and ${found.length - 1} more)` : ''
    super(`${JSON.stringify(service)} refused its input: ${placeOf(path)}: ${message}${more}`)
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
export function validated(service: string, schema: StandardSchema, handler: Handler): Handler {
  const handle = (result: StandardResult<unknown>, call: Call): unknown => {
    if (result.issues) throw new InvalidInput(service, result.issues)
    return handler(result.value as never, call)
  }
  return (input, call) => {
    const result = schema['~standard'].validate(input)
    if (!isThenable(result)) return handle(result, call)
    return Promise.resolve(result).then((late) => {
      // a job that was given back meanwhile may be running elsewhere
      call.signal.throwIfAborted()
      return handle(late, call)
    })
  }
}

function issueOf({ path = [], message }: StandardIssue): InputIssue {
  const keys = path.slice(0, depthMax).map((step) => (typeof step === 'object' && step !== null ? step.key : step))
  // `Array.from`, as some libraries have a class of their own for paths
  return { path: Array.from(keys, (key) => (typeof key === 'number' ? key : cut(key))), message: cut(message) }
}

function cut(text: PropertyKey | object | null): string {
  // the keys of a Map can be objects
  return (typeof text === 'object' ? '?' : String(text)).slice(0, charsMax)
}

/** A path as in JavaScript: `input.items[0]["unit price"]`. */
function placeOf(path: InputIssue['path']): string {
  const steps = path.map((key) => (/^[a-z_$][\w$]*$/i.test(String(key)) ? `.${key}` : `[${JSON.stringify(key)}]`))
  return `input${steps.join('')}`
}
