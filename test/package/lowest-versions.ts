/**
 * Reads the lowest supported package versions from the table in docs/runtimes.md. When run as a program, this file
 * prints them as arguments for `npm install`.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { projectRoot } from '../runner/suites.js'

const guide = readFileSync(join(projectRoot, 'docs/runtimes.md'), 'utf8')
const rows = guide.matchAll(/^\|[^|]*\| (`[^|]+`) \| v(\d+\.\d+\.\d+) \|/gm)

export const lowestVersions: ReadonlyMap<string, string> = new Map(
  [...rows].flatMap(([, names, version]) => names!.split(', ').map((name) => [name.slice(1, -1), version!] as const)),
)

if (process.argv[1] === import.meta.filename)
  for (const [name, version] of lowestVersions) console.log(`${name}@${version}`)
