/** Formats values as JSON-like text. Types that JSON lacks don't look like any JSON value. */

/** Maximum nesting depth of a preview. The limit also guards against circular references. */
const maxPreviewDepth = 6
/** A cache of the line break and indentation for each depth. */
const lineBreaks: string[] = []

/**
 * Formats a value on one line, with `…` marking omitted parts. The cost depends on `maxLength` rather than on the
 * size of the value.
 */
export function preview(value: unknown, maxLength: number): string {
  return new ValueWriter(maxLength, false).format(value).text
}

/**
 * Like {@link preview}, but indents the text, and includes binary data, error details and all levels of nesting. If
 * `format` is `json`, parsing the text gives the same value.
 */
export function formatInFull(value: unknown, maxLength: number): FormattedValue {
  return new ValueWriter(maxLength, true).format(value)
}

interface FormattedValue {
  readonly text: string
  readonly format: 'json' | 'text' | 'truncated'
}

/** Writes one value, and discards everything beyond the maximum length. */
class ValueWriter {
  readonly #maxLength: number
  readonly #isFull: boolean
  #text = ''
  #isJSON = true

  constructor(maxLength: number, isFull: boolean) {
    this.#maxLength = maxLength
    this.#isFull = isFull
  }

  format(value: unknown): FormattedValue {
    this.#write(value, 0)
    if (this.#room < 0) return { text: `${this.#text.slice(0, this.#maxLength - 1)}…`, format: 'truncated' }
    return { text: this.#text, format: this.#isJSON ? 'json' : 'text' }
  }

  /** How many more characters fit. It is negative once the text is too long. */
  get #room(): number {
    return this.#maxLength - this.#text.length
  }

  #write(value: unknown, depth: number): void {
    if (this.#room < 0) return
    if (typeof value === 'string') this.#text += JSON.stringify(value.slice(0, this.#room))
    else if (value === null || typeof value === 'boolean') this.#text += String(value)
    else if (Object.is(value, -0)) this.#text += '-0'
    else if (typeof value === 'number' && Number.isFinite(value)) this.#text += String(value)
    else if (typeof value !== 'object') this.#writeOther(formatPrimitive(value))
    else if (depth > maxPreviewDepth && !this.#isFull) this.#writeOther('…')
    else this.#writeObject(value, depth)
  }

  #writeObject(value: object, depth: number): void {
    if (Array.isArray(value)) return this.#writeItems('', value, depth)
    if (Object.getPrototypeOf(value) === Object.prototype)
      return this.#writeFields('', value, Object.keys(value), depth)
    if (value instanceof Set) return this.#writeItems('Set', value, depth)
    if (value instanceof Map)
      return this.#writeList('Map', '{}', value, depth, ([key, item]) => this.#writePair(key, item, depth))
    if (value instanceof Date) return this.#writeOther(value.toJSON() ?? 'Invalid Date')
    if (value instanceof RegExp) return this.#writeOther(String(value))
    if (value instanceof Error) return this.#writeError(value, depth)
    if (value instanceof ArrayBuffer || ArrayBuffer.isView(value)) return this.#writeBinary(value, depth)
    this.#writeFields('', value, Object.keys(value), depth)
  }

  /** Omits the stack, which for a decoded error is that of the decoder. */
  #writeError(error: Error, depth: number): void {
    this.#writeOther(`${error.name}: ${error.message}`)
    const fields = Object.getOwnPropertyNames(error).filter(
      (name) => !['name', 'message', 'stack'].includes(name) && Reflect.get(error, name) !== undefined,
    )
    if (this.#isFull && fields.length > 0) this.#writeFields(' ', error, fields, depth)
  }

  #writeBinary(value: ArrayBuffer | ArrayBufferView, depth: number): void {
    if (!this.#isFull) return this.#writeOther(`<${value.byteLength} bytes>`)
    const { name } = value.constructor
    if (Symbol.iterator in value && !(value instanceof Uint8Array)) {
      return this.#writeItems(name, value as Iterable<unknown>, depth)
    }
    const bytes = ArrayBuffer.isView(value)
      ? Buffer.from(value.buffer, value.byteOffset, value.byteLength)
      : Buffer.from(value)
    this.#writeOther(`<${name} of ${bytes.length} bytes, in hex: ${bytes.toString('hex', 0, this.#room)}>`)
  }

  #writeItems(type: string, items: Iterable<unknown>, depth: number): void {
    this.#writeList(type, '[]', items, depth, (item) => this.#write(item, depth + 1))
  }

  #writeFields(type: string, value: object, names: readonly string[], depth: number): void {
    this.#writeList(type, '{}', names, depth, (name) => this.#writePair(name, Reflect.get(value, name), depth))
  }

  #writePair(key: unknown, item: unknown, depth: number): void {
    this.#write(key, depth + 1)
    this.#text += this.#isFull ? ': ' : ':'
    this.#write(item, depth + 1)
  }

  #writeList<T>(type: string, brackets: string, items: Iterable<T>, depth: number, each: (item: T) => void): void {
    const [lineBreak, itemStart] = [this.#lineBreak(depth), this.#lineBreak(depth + 1)]
    if (type !== '') this.#writeOther(type)
    this.#text += brackets.charAt(0)
    const separator = `,${itemStart}`
    let isEmpty = true
    for (const item of items) {
      if (this.#room < 0) return
      this.#text += isEmpty ? itemStart : separator
      isEmpty = false
      each(item)
    }
    this.#text += (isEmpty ? '' : lineBreak) + brackets.charAt(1)
  }

  #lineBreak(depth: number): string {
    return this.#isFull ? (lineBreaks[depth] ??= `\n${'  '.repeat(depth)}`) : ''
  }

  /** Writes text that isn't JSON. */
  #writeOther(text: string): void {
    this.#isJSON = false
    this.#text += text.slice(0, this.#room + 1)
  }
}

function formatPrimitive(value: unknown): string {
  // A symbol is the placeholder for a value that couldn't be decoded.
  if (typeof value === 'symbol') return '<unreadable>'
  return typeof value === 'bigint' ? `${value}n` : String(value)
}
