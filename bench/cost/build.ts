import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { buildSync } from 'esbuild'
import { releaseDir } from '../lib/release.js'

const repoRoot = join(import.meta.dirname, '../..')

interface Manifest {
  readonly inlinedDependencies: Readonly<Record<string, string>>
}

/**
 * The paths of the probe (the program that runs a workload), the baseline release's build and the current source's
 * build. They are deleted when this process exits.
 */
export interface Builds {
  readonly probe: string
  readonly released: string
  readonly present: string
}

export function buildAll(version: string): Builds {
  const scratch = mkdtempSync(join(tmpdir(), 'telepathine-cost-'))
  process.on('exit', () => rmSync(scratch, { recursive: true, force: true }))
  symlinkSync(join(repoRoot, 'node_modules'), join(scratch, 'node_modules'))
  writeFileSync(join(scratch, 'package.json'), '{ "type": "module" }')
  buildSync({
    entryPoints: [join(import.meta.dirname, 'probe/main.ts')],
    outdir: scratch,
    bundle: true,
    splitting: true,
    packages: 'external',
    platform: 'node',
    format: 'esm',
  })
  return {
    probe: join(scratch, 'main.js'),
    // Use paths of equal length, so that both processes have the same heap layout.
    released: bundle(releaseDir(version), join(scratch, 'old')),
    present: bundle(repoRoot, join(scratch, 'new')),
  }
}

/** Bundles a source tree with its own build script, using the installed dependencies and an empty dashboard. */
function bundle(sources: string, dir: string): string {
  mkdirSync(join(dir, 'dist/dashboard'), { recursive: true })
  for (const name of ['lib', 'simulation', 'build', 'tsconfig.json']) {
    cpSync(join(sources, name), join(dir, name), { recursive: true })
  }
  symlinkSync(join(repoRoot, 'node_modules'), join(dir, 'node_modules'))
  const manifest = readManifest(sources)
  const installed = Object.entries(readManifest(repoRoot).inlinedDependencies)
  const inlinedDependencies = Object.fromEntries(installed.filter(([name]) => name in manifest.inlinedDependencies))
  writeFileSync(join(dir, 'package.json'), JSON.stringify({ ...manifest, inlinedDependencies }))
  execFileSync(process.execPath, ['--import', 'tsx', 'build/bundle.ts'], { cwd: dir, stdio: 'inherit' })
  return dir
}

function readManifest(dir: string): Manifest {
  return JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8')) as Manifest
}
