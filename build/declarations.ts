/**
 * Marks the declarations in `dist/types` as CommonJS, which is the only format that TypeScript lets both ES modules and
 * CommonJS import under `module: node16`. Each entry point also gets a small wrapper for `import`, where default
 * exports behave differently. Declarations that aren't reachable from any entry point are removed.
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

/** Marks a declaration file as reachable, along with everything that it imports. */
function markReachable(file: string): void {
  if (reachable.has(file)) return
  reachable.add(file)
  for (const [, path = ''] of readFileSync(file, 'utf8').matchAll(/['"](\.{1,2}\/[^'"]+)\.js['"]/g)) {
    markReachable(join(file, '..', `${path}.d.ts`))
  }
}
