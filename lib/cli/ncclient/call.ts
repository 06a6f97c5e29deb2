import JSON5 from 'json5'

/**
 * A parsed line of shell input: either a bare name or a function call with literal arguments. The `nc.` prefix is
 * optional.
 */
export interface ParsedCall {
  readonly name: string
  /** The arguments, or undefined for a name without parentheses. */
  readonly values: readonly unknown[] | undefined
}

/**
 * Parses a line such as `showchannel('A')`. The arguments are JSON5 literals, and no code is evaluated.
 *
 * @throws Error that describes the expected syntax
 */
export function parseCall(line: string): ParsedCall {
  const [, name, list] = /^(?:nc\s*\.\s*)?([A-Za-z]\w*)\s*(?:\((.*)\))?\s*;?$/s.exec(line.trim()) ?? []
  if (name === undefined) {
    throw new Error(
      `a line must be a function call with literal arguments, such as showchannel('A'), got ${JSON.stringify(line)}`,
    )
  }
  if (list === undefined) return { name, values: undefined }
  try {
    return { name, values: JSON5.parse<unknown[]>(`[${list}]`) }
  } catch (error) {
    const why = error instanceof Error ? error.message.replace(/^JSON5: (.*?)( at \d+:\d+)?$/, '$1') : String(error)
    throw new Error(`${name}: ${why}; arguments must be literals: quoted strings, numbers, true, false, [...], {...}`, {
      cause: error,
    })
  }
}
