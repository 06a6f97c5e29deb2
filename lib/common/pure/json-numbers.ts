/** Yields the numbers in valid JSON as they are written. */
export function* numberLiterals(json: string): Generator<string, void, undefined> {
  let isInString = false
  // A pattern that matches whole strings would overflow the stack on one with millions of escapes.
  for (const [token] of json.matchAll(/\\.|"|-?\d[\d.e+-]*/gi)) {
    if (token === '"') isInString = !isInString
    else if (!isInString) yield token
  }
}

/** Whether a JSON literal is an integer that parsing would change, such as a 64-bit ID. */
export function isRoundedInteger(literal: string): boolean {
  return /^-?[1-9]\d{15}\d*$/.test(literal) && String(Number(literal)) !== literal
}
