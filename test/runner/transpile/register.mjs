import modules from 'node:module'
import { load, resolve } from './hooks.mjs'

/** Lets this thread import TypeScript. */
export function register() {
  process.setSourceMapsEnabled(true)
  // In-thread hooks are faster, but Node.js 20 doesn't support them.
  if (modules.registerHooks) modules.registerHooks({ load, resolve })
  else modules.register('./hooks.mjs', import.meta.url)
}
