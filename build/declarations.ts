/**
 * Marks the declarations in `dist/types` as CommonJS, the one format that TypeScript lets both kinds of modules import
 * under `module: node16`. Each entry point gets a small file of its own for `import`, where a default export differs.
 * Declarations that no entry point needs are removed.
 */
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { subpaths } from './subpaths.js'

const root = join(import.meta.dirname, '..')
const typesDir = join(root, 'dist/types')

const reachable = new Set<string>()
for (const { types } of subpaths) {
  markReachable(join(root, types.require))
  const from = `'${types.require.replace('./dist/types/', './').replace(/\.d\.ts$/, '.js')}'`
  const [, main] = /(\w+) as default\b/.exec(readFileSync(join(root, types.require), 'utf8')) ?? []
  const defaultExport = main === undefined ? '' : `export { ${main} as default } from ${from}\n`
  writeFileSync(join(root, types.import), `export * from ${from}\n${defaultExport}`)
}
writeFileSync(join(typesDir, 'package.json'), '{ "type": "commonjs" }\n')

for (const name of readdirSync(typesDir, { recursive: true, encoding: 'utf8' })) {
  const file = join(typesDir, name)
  if (name.endsWith('.d.ts') && !reachable.has(file)) rmSync(file)
}

/** Adds a declaration, and all that it imports. */
function markReachable(file: string): void {
  if (reachable.has(file)) return
  reachable.add(file)
  for (const [, path = ''] of readFileSync(file, 'utf8').matchAll(/['"](\.{1,2}\/[^'"]+)\.js['"]/g)) {
    markReachable(join(file, '..', `${path}.d.ts`))
  }
}
