import { createRequire } from 'node:module'

/** Writes a line to stderr, with the placeholders of `util.format`. */
export type Debug = (format: string, ...values: readonly unknown[]) => void

interface DebugPackage {
  (name: string): Debug
  enable(patterns: string): void
}

/** Loads the `debug` package. The build replaces this file with a copy of that package. See `build/plugins.ts`. */
export function loadDebug(): DebugPackage {
  return createRequire(import.meta.url)('debug') as DebugPackage
}
