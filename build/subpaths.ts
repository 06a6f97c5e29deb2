/** The public entry points, read from `exports` in package.json. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'

interface ExportTarget {
  readonly types: { readonly import: string; readonly require: string }
  readonly default: string
}

export const manifestFile = join(import.meta.dirname, '../package.json')

const manifest = JSON.parse(readFileSync(manifestFile, 'utf8')) as {
  readonly name: string
  readonly exports: Readonly<Record<string, string | ExportTarget>>
}

/** Each entry point, with its key in `exports`, its import path, its source file and its declaration files. */
export const subpaths = Object.entries(manifest.exports).flatMap(([key, target]) => {
  if (typeof target === 'string') return []
  const source = target.default.replace('./dist/', '').replace(/\.js$/, '.ts')
  return { key, importPath: key.replace('.', manifest.name), source, types: target.types }
})

/**
 * The `typesVersions` field of package.json. It is needed for `moduleResolution: node10`, which ignores `exports` and
 * looks up the root entry point as `index`. A `types` field can't be used instead, because publint would then reject
 * the CommonJS declarations that declarations.ts deliberately creates.
 */
export const typesVersions = {
  '*': Object.fromEntries(subpaths.map(({ key, types }) => [key.slice('./'.length) || 'index', [types.require]])),
}
