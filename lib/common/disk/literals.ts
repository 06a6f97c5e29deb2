/** A comment, a string, a colon, or a word such as a number. The ends are optional, so that no text is read twice. */
const token = new RegExp(
  [
    String.raw`//.*|/\*[^]*?(?:\*/|$)`,
    ...['"', "'"].map((quote) => String.raw`${quote}[^${quote}\\\r\n]*(?:\\(?:\r\n|[^])[^${quote}\\\r\n]*)*${quote}?`),
    String.raw`:|[\w$.+-]+`,
  ].join('|'),
  'g',
)

const escape = /\\(?:u[\da-fA-F]{4}|x[\da-fA-F]{2}|\r\n|[^])/g
/** Escapes that mean the same to a person who writes a path or a pattern. */
const unambiguousEscape = /^\\(?:[\\"'/\r\n\u2028\u2029]|u\w{4})/
/** Escapes that a text may mean. In a path they are the beginning of a name. */
const ambiguousEscape = /^\\(?:[nrt]|x\w\w)/
const pathStart = /^(?:[A-Za-z]:|\.\.?)\\/
const pathSettingName = /^(?:data|apps|deployKey|persistShared|socketdir)$/
/** All peers must read these alike, whatever their release. */
const clusterWideSettingName = /^(?:network|cluster)$/

/**
 * Rewrites the values in JSON or JSON5 that a parser would change without a word. Lines keep their numbers.
 *
 * - A single backslash in a pattern or a Windows path stands for itself: `"^log\d+$"`, `"D:\data\new"`.
 * - An integer that a number cannot hold becomes a string.
 * - The values of `network` and `cluster` stay as they are, and are only noted.
 *
 * @param noted is called for the first value of each kind, with its line and a sentence that does not quote it
 */
export function escapeAmbiguousLiterals(text: string, onWarning: (line: number, note: string) => void): string {
  const notes = new Set<string>()
  const note = (at: number, sentence: string): void => {
    if (!notes.has(sentence)) onWarning(text.slice(0, at).split(/\r\n?|\n/).length, sentence)
    notes.add(sentence)
  }
  let previous = ''
  let name = ''
  return text.replace(token, (found: string, at: number) => {
    if (found.startsWith('/')) return found
    if (found === ':') name = previous.replaceAll(/["']/g, '')
    previous = found
    const isRounded = /^-?[1-9]\d{15,}$/.test(found) && String(Number(found)) !== found
    if (!isRounded && !hasBareBackslash(found, name)) return found
    if (clusterWideSettingName.test(name)) {
      const why = isRounded ? 'an unquoted integer is rounded' : 'a single backslash starts an escape sequence'
      note(at, `${name} is not read as written, because ${why}; if you correct it, do so on all peers`)
      return found
    }
    if (isRounded) {
      note(at, 'an integer with too many digits for a number is read as a string; put it in quotes')
      return `"${found}"`
    }
    note(at, String.raw`a single backslash is read literally; write it as \\, as JSON requires`)
    // a path on a server begins with two
    const doubled = found.replace(/^(["'])\\\\(?=[\w.-]+\\[^\\])/, String.raw`$1\\\\`)
    return doubled.replace(escape, (each) => (unambiguousEscape.test(each) ? each : `\\${each}`))
  })
}

function hasBareBackslash(literal: string, name: string): boolean {
  const suspicious = (literal.match(escape) ?? []).filter((each) => !unambiguousEscape.test(each))
  if (suspicious.some((each) => !ambiguousEscape.test(each))) return true
  return suspicious.length > 0 && (pathStart.test(literal.slice(1)) || pathSettingName.test(name))
}
