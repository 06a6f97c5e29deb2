/**
 * A cache of TypeScript transpiled by esbuild, with source maps. Entries are keyed by a hash of their source, so they
 * are never stale.
 */
import { hash, randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'

// Load esbuild lazily, because most processes find every file in the cache.
const require = createRequire(import.meta.url)
const { version } = require('esbuild/package.json')
const cacheDir = join(import.meta.dirname, '../../../node_modules/.cache/telepathine/transpiled')

/** Returns the transpiled JavaScript for a source file URL. */
export function transpiled(url) {
  const { file, text, options } = getCacheEntry(url)
  if (!existsSync(file)) store(file, require('esbuild').transformSync(text, options))
  return readFileSync(file, 'utf8')
}

/** Transpiles many files concurrently. Errors are ignored here, and surface later in the tests that import the file. */
export async function transpileAll(urls) {
  const missing = urls.map(getCacheEntry).filter(({ file }) => !existsSync(file))
  await Promise.allSettled(
    missing.map(async ({ file, text, options }) => store(file, await require('esbuild').transform(text, options))),
  )
}

function getCacheEntry(url) {
  const text = readFileSync(new URL(url), 'utf8')
  const options = {
    loader: 'ts',
    target: 'node20.19',
    sourcefile: url,
    sourcemap: 'inline',
    sourcesContent: false,
    tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true } },
  }
  return { file: join(cacheDir, hash('sha256', JSON.stringify([version, options]) + text)), text, options }
}

/** Writes an entry atomically, so that other processes never read a partial file. */
function store(file, { code }) {
  const draft = `${file}.${randomUUID()}`
  mkdirSync(cacheDir, { recursive: true })
  writeFileSync(draft, code)
  renameSync(draft, file)
}
