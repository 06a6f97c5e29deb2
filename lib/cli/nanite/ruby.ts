/**
 * Translates Ruby examples from the original Nanite documentation into JavaScript, such as
 * `Nanite.request('/mock/list', 'hi', :all) {|res| p res }`. Symbols become strings, a block becomes the last argument,
 * and `p res` becomes a call. None of these forms is valid JavaScript, so JavaScript input is left unchanged.
 */
export function rubyToJavaScript(line: string): string {
  const typed = line.replace(/^>>\s*/, '')
  if (/^\s*#(?!\w)/.test(typed)) return '\n'
  return replaceSymbols(typed).replace(/\)\s*\{\s*\|([^|]*)\|\s*(.*?)\s*\}\s*$/s, (_, names: string, body: string) => {
    const statements = body.split(/[;\n]/).map((each) => each.trim().replace(/^(?:p|puts)\s+(.*)$/s, 'p($1)'))
    return `, (${names.trim()}) => { ${statements.join('; ')} })\n`
  })
}

/** Replaces symbol arguments such as `:all` with strings such as `'all'`, except inside string literals. */
function replaceSymbols(line: string): string {
  return line.replaceAll(
    /'[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"|`[^`\\]*(?:\\.[^`\\]*)*`|(,\s*):([a-z]\w*)/gs,
    (found: string, comma?: string, name?: string) => (name === undefined ? found : `${comma}'${name}'`),
  )
}
