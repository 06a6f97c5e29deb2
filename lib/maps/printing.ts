/** Formats a map, a counter or a presence list for `console.log` and `util.inspect`. */
import { inspect, type InspectOptions } from 'node:util'

/** The content to print, which is formatted as `kind(size) 'name' { content }`. */
export type InspectContent = { readonly kind: string; readonly name: string } & (
  | { readonly value: number }
  | {
      readonly size: number
      readonly entries: Iterable<readonly [string, unknown]>
      /**
       * The number of nesting levels that the library adds around the application's own data. They don't count toward
       * the `depth` option of `util.inspect`.
       */
      readonly wrapperDepth?: number
    }
)

/**
 * Adds a custom `util.inspect` method to a class, so that its instances print their content.
 *
 * @param getContent returns undefined for a proxy or a derived object, which has no private fields and is printed as
 *   usual
 */
export function defineInspect(prototype: object, getContent: (object: object) => InspectContent | undefined): void {
  function value(this: object, depth: number | null, options: InspectOptions): unknown {
    const content = getContent(this)
    return content === undefined ? this : format(content, depth ?? Infinity, options)
  }
  Object.defineProperty(prototype, inspect.custom, { value, writable: true, configurable: true })
}

function format(content: InspectContent, depth: number, options: InspectOptions): string {
  const { kind } = content
  if (depth < 0) return `[${kind}]`
  const name = inspect(content.name, options)
  if ('value' in content) return `${kind} ${name} ${inspect({ value: content.value }, options)}`
  const { size, entries, wrapperDepth = 0 } = content
  const maxShown = options.maxArrayLength ?? Infinity
  const shown = new Map<string, unknown>()
  // Stop at `maxArrayLength` entries, because decoding all entries of a large map would block the event loop.
  if (maxShown > 0) for (const [key, value] of entries) if (shown.set(key, value).size >= maxShown) break
  const text = inspect(shown, { ...options, depth: depth + wrapperDepth })
  const rest = shown.size >= maxShown && size > shown.size ? ` and ${size - shown.size} more` : ''
  return `${kind}(${size}) ${name} ${text.slice(text.indexOf('{'))}${rest}`
}
