import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { benchDir } from './directories.js'

const repoRoot = join(benchDir, '..')

/** The folder of an earlier release as a package, which is built on first use. */
export function releaseDir(version: string): string {
  const command = ['--import', 'tsx', 'test/fixtures/release.ts', version]
  return execFileSync(process.execPath, command, { cwd: repoRoot, encoding: 'utf8' }).trim()
}

/** The URL of a subpath of the package in a folder, such as `.` or `./work`. */
export function resolveEntryPoint(dir: string, subpath: string): string {
  const { exports } = JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8')) as {
    exports: Record<string, { default: string }>
  }
  return pathToFileURL(join(dir, exports[subpath]?.default ?? '')).href
}
