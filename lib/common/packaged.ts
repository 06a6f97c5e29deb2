import { existsSync } from 'node:fs'
import { TelepathineError } from './errors.js'

/**
 * Finds a file of this package that runs in a thread or process of its own.
 *
 * The package contains this function in one of the bundled files, all of which are as deep as this file. See
 * `build/bundle.ts`.
 *
 * @param path below `lib`, with the ending that the file has in the package
 * @param module URL of this module; undefined in a CommonJS bundle
 * @throws TelepathineError `ERR_OPTION` in a bundle, which does not contain the file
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
