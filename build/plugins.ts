/** What the bundles of the package and of the benchmarks have in common. */
import { readFileSync, writeFileSync } from 'node:fs'
import { isBuiltin } from 'node:module'
import { join } from 'node:path'
import type { InputOptions, Plugin } from 'rolldown'

type Versions = Readonly<Record<string, string>>

const manifest = JSON.parse(readFileSync(join(import.meta.dirname, '../package.json'), 'utf8')) as {
  readonly dependencies: Versions
  readonly peerDependencies: Versions
}
const installed = Object.keys({ ...manifest.dependencies, ...manifest.peerDependencies })

/**
 * CommonJS packages that are loaded with `require`, because with `import` the library takes twice as long to load, and
 * 11 MB more. Not all bundlers of users find a `require` in an ES module. They take another file: see `imports` in
 * package.json.
 */
const loadedWithRequire = { eventemitter2: 'eventemitter2', ipaddr: 'ipaddr.js' }

/**
 * Replaces `lib/common/debug-package.ts` with a copy of `debug` that runs at the first call. As a dependency, `debug`
 * would fail in the ES bundles of users, because it loads modules of Node.js with `require`.
 */
const debugCopy = `export const loadDebug = () => require('debug/src/node.js')`

/**
 * Decides what the bundle leaves out. CommonJS packages in it load modules of Node.js without `require`, which ES
 * modules lack.
 */
export const dependenciesPlugin: Plugin = {
  name: 'packages',
  resolveId(name, from, { kind }) {
    if (from?.startsWith('\0') || name === '#packages') return { id: name, external: true }
    // optional for `debug`, which has six colours without it
    if (name === 'supports-color') return '\0absent'
    if (kind === 'require-call' && isBuiltin(name)) return `\0builtin:${name.replace('node:', '')}`
    const [variable] = Object.entries(loadedWithRequire).find(([, each]) => each === name) ?? []
    if (variable !== undefined) return `\0required:${variable}`
    return installed.some((each) => name === each || name.startsWith(`${each}/`)) ? { id: name, external: true } : null
  },
  load(id) {
    if (id.endsWith(join('lib', 'common', 'debug-package.ts'))) return debugCopy
    if (id === '\0absent') return { code: 'module.exports = undefined', moduleType: 'js' }
    const [, kind, name] = /^\0(required|builtin):(.*)/.exec(id) ?? []
    if (kind === undefined) return null
    if (kind === 'required') return `export { ${name} as default } from '#packages'`
    return { code: `module.exports = process.getBuiltinModule('node:${name}')`, moduleType: 'js' }
  },
}

/**
 * Moves `import.meta` into `#packages`. Jest converts the package to CommonJS for projects that use `require`, and
 * cannot convert that syntax.
 */
export const withoutImportMeta = {
  define: { 'import.meta.url': 'packagesUrl', 'import.meta.resolve': 'resolveImport' },
  inject: { packagesUrl: ['#packages', 'packagesUrl'], resolveImport: ['#packages', 'resolveImport'] },
} satisfies InputOptions['transform']

/**
 * Writes the files that `#packages` stands for in package.json: for Node.js, for Jest's CommonJS, and for bundlers.
 *
 * `programs` is never called. Tools that ship only the files in use, such as Next.js, find the programs and their
 * drivers through it. Bundlers do not see it, as they would demand each optional driver.
 */
export function writePackages(dist: string): void {
  const names = Object.entries(loadedWithRequire)
  const write = (file: string, lines: readonly string[]): void =>
    writeFileSync(join(dist, 'lib/common', file), `${lines.join('\n')}\n`)
  const meta = [
    'export const packagesUrl = import.meta.url',
    'export const resolveImport = (name) => import.meta.resolve(name)',
  ]
  // On Node.js 20 and 22 the sandbox of Jest 29 lacks the symbols of `using`. These are the values outside of it.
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
