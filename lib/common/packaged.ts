import { existsSync } from 'node:fs'
import { TelepathineError } from './errors.js'

/**
 * Locates a file in this package that runs in its own thread or process.
 *
 * In the built package, this function is in one of the bundled files, all of which are at the same directory depth as
 * this file. See `build/bundle.ts`.
 *
 * @param path the path relative to `lib`, with the extension that the file has in the built package
 * @param module this module's URL, or undefined in a CommonJS bundle
 * @throws TelepathineError `ERR_OPTION` if telepathine was bundled into an application, which leaves the file out
 */
export function resolveProgramURL(path: string, module: string | undefined = import.meta.url): URL {
  const file = module?.endsWith('.ts') ? path.replace(/\.js$/, '.ts') : path
  const program = module === undefined ? undefined : new URL(`../${file}`, module)
  if (program && existsSync(program)) return program
  const remedy =
    'exclude telepathine from the bundle (for esbuild: --external:telepathine; for Next.js: ' +
    'serverExternalPackages) and install it alongside the bundle'
  throw new TelepathineError('ERR_OPTION', `${path} is missing, because telepathine was bundled: ${remedy}`)
}
