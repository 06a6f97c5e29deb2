/**
 * Returns the name of the runtime, or undefined for Node.js. Bun and Deno report a Node.js version too, so their own
 * version fields are checked.
 */
export function nonNodeRuntime(): 'Bun' | 'Deno' | undefined {
  if (process.versions['bun'] !== undefined) return 'Bun'
  return process.versions['deno'] === undefined ? undefined : 'Deno'
}
