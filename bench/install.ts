/**
 * Measures the package as users install it: its size with all dependencies, and the time to load it.
 *
 *     node --import tsx bench/install.ts [--quick] [--json] [--rivals] [--repetitions 25]
 */
import { execFileSync } from 'node:child_process'
import { lstatSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { benchFolder } from './lib/folders.js'
import { readArguments, report } from './lib/report.js'
import { sample } from './lib/sample.js'

const args = readArguments()
const repetitions = args.repetitions ?? 25
const folder = mkdtempSync(join(tmpdir(), 'bench-'))
const rivals = join(benchFolder, 'rivals')

function run(program: string, words: readonly string[], cwd = folder): string {
  return execFileSync(program, words, { cwd, encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] })
}

/** Packs and installs this package in the empty folder. */
function install(): void {
  run('npm', ['pack', '--pack-destination', folder], join(benchFolder, '..'))
  const packed = readdirSync(folder).map((name) => join(folder, name))
  writeFileSync(join(folder, 'package.json'), '{ "private": true }')
  run('npm', ['install', '--no-audit', '--no-fund', '--prefer-offline', ...packed])
}

/** Disk space of a file or folder, megabytes. */
function megabytes(path: string): number {
  const stats = lstatSync(path)
  const within = stats.isDirectory() ? readdirSync(path).map((name) => megabytes(join(path, name))) : []
  return within.reduce((sum, each) => sum + each, (stats.blocks * 512) / 1e6)
}

/** How long a new process takes to import a package, milliseconds. */
function importMs(name: string, from: string): number {
  const script = `const begun = performance.now(); await import('${name}'); console.log(performance.now() - begun)`
  return Number(run(process.execPath, ['--input-type=module', '--eval', script], from))
}

/** How long a process takes from its start to its end, milliseconds. */
function wholeMs(...words: readonly string[]): number {
  const begun = performance.now()
  run(process.execPath, words)
  return performance.now() - begun
}

try {
  install()
  const times = { ours: [] as number[], ws: [] as number[], help: [] as number[], node: [] as number[] }
  for (let i = 0; i < repetitions; i++) {
    times.ours.push(importMs('telepathine', folder))
    if (args.wants('ws')) times.ws.push(importMs('ws', rivals))
    times.help.push(wholeMs('node_modules/telepathine/dist/lib/cli/main.js', '--help'))
    times.node.push(wholeMs('--eval', '0'))
  }
  report(
    'install',
    [
      {
        name: 'disk space with all dependencies',
        unit: 'MB',
        ours: sample([megabytes(join(folder, 'node_modules'))]),
        rivals: { ws: args.wants('ws') ? sample([megabytes(join(rivals, 'node_modules/ws'))]) : undefined },
      },
      {
        name: 'import in a new process',
        unit: 'ms',
        ours: sample(times.ours),
        rivals: { ws: sample(times.ws) },
      },
      {
        name: 'telepathine --help',
        unit: 'ms',
        ours: sample(times.help),
      },
      { name: 'a Node.js process that does nothing', unit: 'ms', ours: sample(times.node) },
    ],
    args,
  )
} finally {
  rmSync(folder, { recursive: true, force: true })
}
