import { type Debug, loadDebug } from './debug-package.js'

let enabledPatterns: string | undefined

/**
 * Returns the log of a part of the library. It does nothing unless the environment variable `DEBUG` selects the name:
 * `telepathine:peer`, `telepathine:*,-telepathine:host`. The package `debug` takes long to load, so it is loaded only
 * once the variable is set. Each call reads the variable, so hot paths must not log.
 */
export function createDebug(name: string): Debug {
  let log: Debug | undefined
  return (format, ...values) => {
    const patterns = process.env['DEBUG'] ?? ''
    if (patterns === '') return
    // the program's own copy of `debug` changes the variable in `enable()`, which our copy would not notice
    if (patterns !== enabledPatterns) loadDebug().enable((enabledPatterns = patterns))
    log ??= loadDebug()(name)
    log(format, ...values)
  }
}
