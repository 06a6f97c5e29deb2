/** Matches control characters, line separators and bidirectional text controls. */
const controlCharacters = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu

/**
 * Replaces characters that can control a terminal or break a line with escapes such as `\u009b`. Unindented JSON keeps
 * its meaning.
 */
export function escapeControls(text: string): string {
  return text.replace(controlCharacters, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

/** Like {@link escapeControls}, but keeps newlines and tabs. */
export function escapeControlsInLines(text: string): string {
  return text.replace(/[^\t\n]+/g, escapeControls)
}
