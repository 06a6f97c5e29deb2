import modules from 'node:module'
import { load, resolve } from './hooks.mjs'

/** Lets this thread import TypeScript. */
export function register() {
  process.setSourceMapsEnabled(true)
  // Hooks in the same thread are quicker, but Node.js 20 lacks them.
  if (modules.registerHooks) modules.registerHooks({ load, resolve })
  else modules.register('./hooks.mjs', import.meta.url)
}
