/** Controls, line separators, and the characters that change the direction of text. */
const steering = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu

/**
 * Replaces the characters that can steer a terminal, or break a line, by escapes: `\u009b`. JSON without indentation
 * keeps its meaning.
 */
export function escaped(text: string): string {
  return text.replace(steering, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

/** As {@link escaped}, but line breaks and tabs stay. */
export function escapedLines(text: string): string {
  return text.replace(/[^\t\n]+/g, escaped)
}
