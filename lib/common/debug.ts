import { type Debug, loadDebug } from './debug-package.js'

let enabledPatterns: string | undefined

/**
 * Creates a debug logger for part of the library. It does nothing unless the `DEBUG` environment variable selects its
 * name, as in `telepathine:peer` or `telepathine:*,-telepathine:host`. The `debug` package is slow to load, so it is
 * loaded only once the variable is set. Every call reads the variable, so hot paths must not log.
 */
export function createDebug(name: string): Debug {
  let log: Debug | undefined
  return (format, ...values) => {
    const patterns = process.env['DEBUG'] ?? ''
    if (patterns === '') return
    // Apply the patterns whenever they change. If the application calls `enable()` on its own copy of `debug`, that
    // updates the variable, but our copy wouldn't notice.
    if (patterns !== enabledPatterns) loadDebug().enable((enabledPatterns = patterns))
    log ??= loadDebug()(name)
    log(format, ...values)
  }
}
