/** TypeScript as esbuild has transpiled it, with source maps. An entry is named by its source, so none is outdated. */
import { hash, randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'

// Most processes find each entry, and never load esbuild.
const require = createRequire(import.meta.url)
const { version } = require('esbuild/package.json')
const folder = join(import.meta.dirname, '../../../node_modules/.cache/telepathine/transpiled')

/** The JavaScript for the URL of a source. */
export function transpiled(url) {
  const { file, text, options } = entryOf(url)
  if (!existsSync(file)) store(file, require('esbuild').transformSync(text, options))
  return readFileSync(file, 'utf8')
}

/** Transpiles many sources side by side. One with an error fails later, in the tests that import it. */
export async function transpileAll(urls) {
  const missing = urls.map(entryOf).filter(({ file }) => !existsSync(file))
  await Promise.allSettled(
    missing.map(async ({ file, text, options }) => store(file, await require('esbuild').transform(text, options))),
  )
}

function entryOf(url) {
  const text = readFileSync(new URL(url), 'utf8')
  const options = {
    loader: 'ts',
    target: 'node20.19',
    sourcefile: url,
    sourcemap: 'inline',
    sourcesContent: false,
    tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true } },
  }
  return { file: join(folder, hash('sha256', JSON.stringify([version, options]) + text)), text, options }
}

/** Another process must not read half a file. */
function store(file, { code }) {
  const draft = `${file}.${randomUUID()}`
  mkdirSync(folder, { recursive: true })
  writeFileSync(draft, code)
  renameSync(draft, file)
}
