/** Bundler configuration shared by the package and the benchmarks. */
import { readFileSync, writeFileSync } from 'node:fs'
import { isBuiltin } from 'node:module'
import { join } from 'node:path'
import type { InputOptions, Plugin } from 'rolldown'

type Versions = Readonly<Record<string, string>>

const manifest = JSON.parse(readFileSync(join(import.meta.dirname, '../package.json'), 'utf8')) as {
  readonly dependencies: Versions
  readonly peerDependencies: Versions
}
const externalPackages = Object.keys({ ...manifest.dependencies, ...manifest.peerDependencies })

/**
 * CommonJS packages that are loaded with `require`, because with `import` the library takes twice as long to load and
 * uses 11 MB more memory. Some bundlers can't follow a `require` in an ES module, so bundlers get a different file (see
 * `imports` in package.json).
 */
const loadedWithRequire = { eventemitter2: 'eventemitter2', ipaddr: 'ipaddr.js' }

/**
 * Replaces `lib/common/debug-package.ts` with an inlined copy of `debug` that is initialized on first use. As a regular
 * dependency, `debug` would break in users' ES module bundles, because it loads Node.js built-ins with `require`.
 */
const debugLoaderSource = `export const loadDebug = () => require('debug/src/node.js')`

/**
 * Decides which modules stay external to the bundle. It also makes inlined CommonJS packages load Node.js built-ins
 * without `require`, which ES modules don't have.
 */
export const dependenciesPlugin: Plugin = {
  name: 'packages',
  resolveId(name, from, { kind }) {
    if (from?.startsWith('\0') || name === '#packages') return { id: name, external: true }
    // `supports-color` is an optional dependency of `debug`, which falls back to six colors without it.
    if (name === 'supports-color') return '\0absent'
    if (kind === 'require-call' && isBuiltin(name)) return `\0builtin:${name.replace('node:', '')}`
    const [variable] = Object.entries(loadedWithRequire).find(([, each]) => each === name) ?? []
    if (variable !== undefined) return `\0required:${variable}`
    return externalPackages.some((each) => name === each || name.startsWith(`${each}/`))
      ? { id: name, external: true }
      : null
  },
  load(id) {
    if (id.endsWith(join('lib', 'common', 'debug-package.ts'))) return debugLoaderSource
    if (id === '\0absent') return { code: 'module.exports = undefined', moduleType: 'js' }
    const [, kind, name] = /^\0(required|builtin):(.*)/.exec(id) ?? []
    if (kind === undefined) return null
    if (kind === 'required') return `export { ${name} as default } from '#packages'`
    return { code: `module.exports = process.getBuiltinModule('node:${name}')`, moduleType: 'js' }
  },
  transform(code, id) {
    // The fix moves no lines, so the source map stays valid.
    return id.endsWith(join('msgpackr', 'unpack.js')) ? { code: keepByteOrderMarks(code), map: null } : null
  },
}

/**
 * Fixes the inlined MessagePack decoder, which would strip a leading U+FEFF from strings longer than 64 bytes, because
 * `TextDecoder` treats it as a byte order mark.
 */
function keepByteOrderMarks(decoderSource: string): string {
  const fixed = decoderSource.replace('new TextDecoder()', `new TextDecoder('utf-8', { ignoreBOM: true })`)
  if (fixed === decoderSource) throw new Error('msgpackr has changed: check how it decodes a leading U+FEFF')
  return fixed
}

/**
 * Transform options that move all uses of `import.meta` into the generated `#packages` module. Jest converts the
 * package to CommonJS for projects that use `require`, and it can't convert `import.meta`.
 */
export const withoutImportMeta = {
  define: { 'import.meta.url': 'packagesUrl', 'import.meta.resolve': 'resolveImport' },
  inject: { packagesUrl: ['#packages', 'packagesUrl'], resolveImport: ['#packages', 'resolveImport'] },
} satisfies InputOptions['transform']

/**
 * Writes the three modules that the `#packages` import maps to in package.json: one for Node.js, one for Jest's
 * CommonJS, and one for bundlers.
 *
 * The Node.js module has a `programs` function that is never called. It lets file-tracing tools, such as Next.js, find
 * the scripts that run in their own thread or process, along with the database drivers that they load. The module for
 * bundlers omits it, because they would require every optional driver to be installed.
 */
export function writePackagesModules(dist: string): void {
  const names = Object.entries(loadedWithRequire)
  const write = (file: string, lines: readonly string[]): void =>
    writeFileSync(join(dist, 'lib/common', file), `${lines.join('\n')}\n`)
  const meta = [
    'export const packagesUrl = import.meta.url',
    'export const resolveImport = (name) => import.meta.resolve(name)',
  ]
  // On Node.js 20 and 22, Jest 29's sandbox lacks the symbols for `using`. Define them with the values that they have
  // outside the sandbox.
  const symbols = ['dispose', 'asyncDispose'].map((name) => `Symbol.${name} ??= Symbol.for('nodejs.${name}')`)
  write('packages.js', [
    `import { createRequire } from 'node:module'`,
    'const require = createRequire(import.meta.url)',
    ...names.map(([variable, name]) => `export const ${variable} = require('${name}')`),
    `export const programs = () => [require('../queue/thread/main.js'), require('../apps/shim.cjs')]`,
    ...meta,
    ...symbols,
  ])
  write('packages.cjs', [
    `const { pathToFileURL } = require('node:url')`,
    ...names.map(([variable, name]) => `exports.${variable} = require('${name}')`),
    'exports.packagesUrl = pathToFileURL(__filename).href',
    'exports.resolveImport = (name) => pathToFileURL(require.resolve(name)).href',
    ...symbols,
  ])
  write('imported-packages.js', [
    ...names.map(([variable, name]) => `export { default as ${variable} } from '${name}'`),
    ...meta,
  ])
}
