/**
 * Matches a comment, a string, a colon or a bare word such as a number. Closing delimiters are optional, so that no
 * input is scanned twice.
 */
const tokenPattern = new RegExp(
  [
    String.raw`//.*|/\*[^]*?(?:\*/|$)`,
    ...['"', "'"].map((quote) => String.raw`${quote}[^${quote}\\\r\n]*(?:\\(?:\r\n|[^])[^${quote}\\\r\n]*)*${quote}?`),
    String.raw`:|[\w$.+-]+`,
  ].join('|'),
  'g',
)

const escapePattern = /\\(?:u[\da-fA-F]{4}|x[\da-fA-F]{2}|\r\n|[^])/g
/** Matches escape sequences that are almost certainly intended, even in a Windows path or a regular expression. */
const unambiguousEscape = /^\\(?:[\\"'/\r\n\u2028\u2029]|u\w{4})/
/**
 * Matches escape sequences whose meaning depends on the context. For example, `\n` is a newline in ordinary text, but
 * in the Windows path `D:\new`, the backslash is a separator.
 */
const ambiguousEscape = /^\\(?:[nrt]|x\w\w)/
const windowsPathStart = /^(?:[A-Za-z]:|\.\.?)\\/
const pathSettingName = /^(?:data|apps|deployKey|persistShared|socketdir)$/
/** Settings that all peers must parse identically. Correcting them here would cut off peers on release 1.9.0. */
const clusterWideSettingName = /^(?:network|cluster)$/

/**
 * Rewrites JSON or JSON5 values that a parser would silently alter. Line numbers are preserved.
 *
 * - A single backslash in a regular expression or a Windows path is taken literally: `"^log\d+$"`, `"D:\data\new"`.
 * - An integer that a number can't represent exactly becomes a string.
 * - The values of `network` and `cluster` are left unchanged, and only cause a warning.
 *
 * @param onWarning called for the first value of each kind, with its line number and a message that doesn't quote it
 */
export function escapeAmbiguousLiterals(text: string, onWarning: (line: number, note: string) => void): string {
  const notes = new Set<string>()
  const note = (at: number, sentence: string): void => {
    if (!notes.has(sentence)) onWarning(text.slice(0, at).split(/\r\n?|\n/).length, sentence)
    notes.add(sentence)
  }
  let previous = ''
  let name = ''
  return text.replace(tokenPattern, (found: string, at: number) => {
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
    // A UNC path starts with two backslashes, both of which must be kept.
    const doubled = found.replace(/^(["'])\\\\(?=[\w.-]+\\[^\\])/, String.raw`$1\\\\`)
    return doubled.replace(escapePattern, (each) => (unambiguousEscape.test(each) ? each : `\\${each}`))
  })
}

function hasBareBackslash(literal: string, name: string): boolean {
  const suspicious = (literal.match(escapePattern) ?? []).filter((each) => !unambiguousEscape.test(each))
  if (suspicious.some((each) => !ambiguousEscape.test(each))) return true
  return suspicious.length > 0 && (windowsPathStart.test(literal.slice(1)) || pathSettingName.test(name))
}
