/**
 * Module hooks that load the cached, transpiled code of each source file under its original URL. tsx takes about twice
 * as long to load the library, and its output is slower because it sets each closure's name at run time.
 */
import { existsSync } from 'node:fs'
import { transpiled } from './cache.mjs'

export function resolve(specifier, context, next) {
  // When run from source, a queue's worker thread registers tsx. Give it these hooks instead.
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
