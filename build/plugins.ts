/** What the bundles of the package and of the benchmarks have in common. */
import { readFileSync, writeFileSync } from 'node:fs'
import { isBuiltin } from 'node:module'
import { join } from 'node:path'
import type { Plugin } from 'rolldown'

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
const required = { eventemitter2: 'eventemitter2', ipaddr: 'ipaddr.js' }

/**
 * Decides what the bundle leaves out. CommonJS packages in it load modules of Node.js without `require`, which ES
 * modules lack.
 */
export const packages: Plugin = {
  name: 'packages',
  resolveId(name, from, { kind }) {
    if (from?.startsWith('\0')) return { id: name, external: true }
    if (kind === 'require-call' && isBuiltin(name)) return `\0builtin:${name.replace('node:', '')}`
    const [variable] = Object.entries(required).find(([, each]) => each === name) ?? []
    if (variable !== undefined) return `\0required:${variable}`
    return installed.some((each) => name === each || name.startsWith(`${each}/`)) ? { id: name, external: true } : null
  },
  load(id) {
    const [, kind, name] = /^\0(required|builtin):(.*)/.exec(id) ?? []
    if (kind === undefined) return null
    if (kind === 'required') return `export { ${name} as default } from '#packages'`
    return { code: `module.exports = process.getBuiltinModule('node:${name}')`, moduleType: 'js' }
  },
}

/** Writes the files that `#packages` stands for in package.json: the first for Node.js, the other for bundlers. */
export function writePackages(dist: string): void {
  const names = Object.entries(required)
  const constants = names.map(([variable, name]) => `export const ${variable} = require('${name}')\n`)
  writeFileSync(
    join(dist, 'lib/common/packages.js'),
    [
      `import { createRequire } from 'node:module'\n`,
      'const require = createRequire(import.meta.url)\n',
      ...constants,
    ].join(''),
  )
  writeFileSync(
    join(dist, 'lib/common/imported-packages.js'),
    names.map(([variable, name]) => `export { default as ${variable} } from '${name}'\n`).join(''),
  )
}
