/** The name of the runtime, unless it is Node.js. Bun and Deno report a version of Node.js too. */
export function nonNodeRuntime(): 'Bun' | 'Deno' | undefined {
  if (process.versions['bun'] !== undefined) return 'Bun'
  return process.versions['deno'] === undefined ? undefined : 'Deno'
}
