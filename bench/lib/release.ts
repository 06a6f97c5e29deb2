import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { benchDir } from './directories.js'

const repoRoot = join(benchDir, '..')

/** Returns the package directory of a release, building it on first use. */
export function releaseDir(version: string): string {
  const command = ['--import', 'tsx', 'test/fixtures/release.ts', version]
  return execFileSync(process.execPath, command, { cwd: repoRoot, encoding: 'utf8' }).trim()
}

/** Returns the URL of an entry point, such as `.` or `./work`, of the package in the given directory. */
export function resolveEntryPoint(dir: string, subpath: string): string {
  const { exports } = JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8')) as {
    exports: Record<string, { default: string }>
  }
  return pathToFileURL(join(dir, exports[subpath]?.default ?? '')).href
}
