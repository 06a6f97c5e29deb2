/**
 * Formats a value as a short, JSON-like string, with `…` marking omitted parts. Types that JSON lacks don't look like
 * any JSON value. The cost depends on `maxLength` rather than on the size of the value.
 */
export function preview(value: unknown, maxLength: number): string {
  const output = new BoundedString(maxLength)
  writeValue(output, value, 0)
  return output.isTruncated ? `${output.text.slice(0, maxLength - 1)}…` : output.text
}

/** Maximum nesting depth. The limit also guards against circular references. */
const maxDepth = 6

type Primitive = number | boolean | null | undefined

/** A string builder that discards everything beyond its maximum length. */
class BoundedString {
  text = ''
  isTruncated = false
  readonly #maxLength: number

  constructor(maxLength: number) {
    this.#maxLength = maxLength
  }

  get isFull(): boolean {
    return this.text.length >= this.#maxLength
  }

  append(text: string): void {
    const remaining = this.#maxLength - this.text.length
    this.text += text.slice(0, remaining)
    if (text.length > remaining) this.isTruncated = true
  }

  /** Appends a string as a JSON string literal. */
  appendQuoted(text: string): void {
    const remaining = this.#maxLength - this.text.length
    this.append(JSON.stringify(text.slice(0, remaining + 1)))
  }
}

function writeValue(output: BoundedString, value: unknown, depth: number): void {
  if (output.isFull) return output.append('…')
  if (typeof value === 'string') return output.appendQuoted(value)
  // A symbol is the placeholder for a value that couldn't be decoded.
  if (typeof value === 'symbol') return output.append('<unreadable>')
  if (typeof value === 'bigint') return output.append(`${value}n`)
  if (typeof value !== 'object' || value === null) return output.append(`${value as Primitive}`)
  if (depth > maxDepth) return output.append('…')
  if (ArrayBuffer.isView(value) || value instanceof ArrayBuffer) return output.append(`<${value.byteLength} bytes>`)
  if (value instanceof Date) return output.append(Number.isNaN(value.getTime()) ? 'Invalid Date' : value.toISOString())
  if (value instanceof RegExp) return output.append(String(value))
  if (value instanceof Error) return output.append(`${value.name}: ${value.message}`)
  if (value instanceof Set || value instanceof Map) output.append(value instanceof Set ? 'Set' : 'Map')
  if (Array.isArray(value) || value instanceof Set) {
    return writeList(output, '[]', value, (item) => writeValue(output, item, depth + 1))
  }
  const pairs = value instanceof Map ? value : lazyEntries(value as Record<string, unknown>)
  writeList(output, '{}', pairs, ([name, item]) => {
    if (typeof name === 'string') output.appendQuoted(name)
    else writeValue(output, name, depth + 1)
    output.append(':')
    writeValue(output, item, depth + 1)
  })
}

function writeList<T>(output: BoundedString, brackets: string, items: Iterable<T>, each: (item: T) => void): void {
  output.append(brackets[0] ?? '')
  let isFirst = true
  for (const item of items) {
    if (output.isFull) return output.append('…')
    if (!isFirst) output.append(',')
    isFirst = false
    each(item)
  }
  output.append(brackets[1] ?? '')
}

function* lazyEntries(value: Readonly<Record<string, unknown>>): Generator<[string, unknown]> {
  for (const name of Object.keys(value)) yield [name, value[name]]
}
