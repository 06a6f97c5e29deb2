/** Controls, line separators, and the characters that change the direction of text. */
const controlCharacters = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu

/**
 * Replaces the characters that can steer a terminal, or break a line, by escapes: `\u009b`. JSON without indentation
 * keeps its meaning.
 */
export function escapeControls(text: string): string {
  return text.replace(controlCharacters, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

/** As {@link escaped}, but line breaks and tabs stay. */
export function escapeControlsInLines(text: string): string {
  return text.replace(/[^\t\n]+/g, escapeControls)
}
