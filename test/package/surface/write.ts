import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { declarations } from './declarations.js'
import { running } from './running.js'

const root = join(import.meta.dirname, '../../..')

/** The snapshot of the current API. */
export const surfaceFile = join(root, 'test/package/surface/present.txt')

/** Generates a snapshot of the whole public API from the current sources. */
export async function surface(): Promise<string> {
  const { exports } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as {
    readonly exports: Readonly<Record<string, string | { readonly default: string }>>
  }
  const doors = Object.entries(exports).flatMap(([door, target]) =>
    typeof target === 'string'
      ? []
      : [[door.replace('.', 'telepathine'), target.default.replace(/^\.\/dist\/(.*)\.js$/, '$1.ts')] as const],
  )
  return `${declarations(root, new Map(doors))}\n${await running()}`
}

if (import.meta.filename === process.argv[1]) writeFileSync(surfaceFile, await surface())
