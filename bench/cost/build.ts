import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { buildSync } from 'esbuild'
import { releaseFolder } from '../lib/release.js'

const top = join(import.meta.dirname, '../..')

interface Manifest {
  readonly inlinedDependencies: Readonly<Record<string, string>>
}

/** The paths of the measured program and of both packages. They are removed when this process ends. */
export interface Builds {
  readonly probe: string
  readonly released: string
  readonly present: string
}

export function buildAll(version: string): Builds {
  const scratch = mkdtempSync(join(tmpdir(), 'telepathine-cost-'))
  process.on('exit', () => rmSync(scratch, { recursive: true, force: true }))
  symlinkSync(join(top, 'node_modules'), join(scratch, 'node_modules'))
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
    // Paths of equal length give both processes the same heap.
    released: bundle(releaseFolder(version), join(scratch, 'old')),
    present: bundle(top, join(scratch, 'new')),
  }
}

/** Bundles sources as their package does, with the installed dependencies and an empty dashboard. */
function bundle(sources: string, folder: string): string {
  mkdirSync(join(folder, 'dist/dashboard'), { recursive: true })
  for (const name of ['lib', 'simulation', 'build', 'tsconfig.json']) {
    cpSync(join(sources, name), join(folder, name), { recursive: true })
  }
  symlinkSync(join(top, 'node_modules'), join(folder, 'node_modules'))
  const manifest = manifestIn(sources)
  const installed = Object.entries(manifestIn(top).inlinedDependencies)
  const inlinedDependencies = Object.fromEntries(installed.filter(([name]) => name in manifest.inlinedDependencies))
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ ...manifest, inlinedDependencies }))
  execFileSync(process.execPath, ['--import', 'tsx', 'build/bundle.ts'], { cwd: folder, stdio: 'inherit' })
  return folder
}

function manifestIn(folder: string): Manifest {
  return JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8')) as Manifest
}
