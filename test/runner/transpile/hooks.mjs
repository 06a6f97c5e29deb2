/**
 * Module hooks that load TypeScript as esbuild has transpiled it, with source maps. A file is transpiled once for all
 * processes, and keeps its URL. tsx takes twice as long to load the library, and its code names each closure at run time.
 */
import { hash, randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'

const require = createRequire(import.meta.url)
const { version } = require('esbuild/package.json')
const cache = join(import.meta.dirname, '../../../node_modules/.cache/telepathine/transpiled')

const options = {
  loader: 'ts',
  target: 'node20.19',
  sourcemap: 'inline',
  sourcesContent: false,
  tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true } },
}

export function resolve(specifier, context, next) {
  // In the sources, the thread of a queue registers tsx for itself.
  if (specifier === 'tsx/esm/api') return { url: new URL('register.mjs', import.meta.url).href, shortCircuit: true }
  if (!/^(\.{0,2}\/|file:).*\.js(\?|$)/.test(specifier) || !context.parentURL?.startsWith('file:')) {
    return next(specifier, context)
  }
  const source = new URL(specifier.replace(/js(?=\?|$)/, 'ts'), context.parentURL)
  const isSource = !source.pathname.includes('/node_modules/') && existsSync(source)
  return isSource ? { url: source.href, shortCircuit: true } : next(specifier, context)
}

export function load(url, context, next) {
  if (!/^file:[^?]*\.m?ts(\?|$)/.test(url)) return next(url, context)
  return { format: 'module', source: transpiled(url), shortCircuit: true }
}

function transpiled(url) {
  const text = readFileSync(new URL(url), 'utf8')
  const file = join(cache, hash('sha256', JSON.stringify([version, options, url]) + text))
  if (existsSync(file)) return readFileSync(file, 'utf8')
  const { code } = require('esbuild').transformSync(text, { ...options, sourcefile: url })
  // Another process must not read half a file.
  const draft = `${file}.${randomUUID()}`
  mkdirSync(cache, { recursive: true })
  writeFileSync(draft, code)
  renameSync(draft, file)
  return code
}
