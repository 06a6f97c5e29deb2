/**
 * Measures the package as users install it: its size including all dependencies, and its load time.
 *
 * ```
 * node --import tsx bench/install.ts [--quick] [--json] [--rivals] [--repetitions 25]
 * ```
 */
import { execFileSync } from 'node:child_process'
import { lstatSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { benchDir } from './lib/directories.js'
import { readArguments, report } from './lib/report.js'
import { summarize } from './lib/sample.js'

const args = readArguments()
const repetitions = args.repetitions ?? 25
const dir = mkdtempSync(join(tmpdir(), 'bench-'))
const rivals = join(benchDir, 'rivals')

function run(program: string, argv: readonly string[], cwd = dir): string {
  return execFileSync(program, argv, { cwd, encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] })
}

/** Packs this package and installs it in the empty temporary directory. */
function install(): void {
  run('npm', ['pack', '--pack-destination', dir], join(benchDir, '..'))
  const packed = readdirSync(dir).map((name) => join(dir, name))
  writeFileSync(join(dir, 'package.json'), '{ "private": true }')
  run('npm', ['install', '--no-audit', '--no-fund', '--prefer-offline', ...packed])
}

/** Returns the disk usage of a file or directory, in megabytes. */
function diskUsageMB(path: string): number {
  const stats = lstatSync(path)
  const within = stats.isDirectory() ? readdirSync(path).map((name) => diskUsageMB(join(path, name))) : []
  return within.reduce((sum, each) => sum + each, (stats.blocks * 512) / 1e6)
}

/** Returns how long a new process takes to import a package, in milliseconds. */
function measureImportMs(name: string, from: string): number {
  const script = `const begun = performance.now(); await import('${name}'); console.log(performance.now() - begun)`
  return Number(run(process.execPath, ['--input-type=module', '--eval', script], from))
}

/** Returns how long a Node.js process takes from start to exit, in milliseconds. */
function measureProcessRunMs(...argv: readonly string[]): number {
  const startedAt = performance.now()
  run(process.execPath, argv)
  return performance.now() - startedAt
}

try {
  install()
  const times = { ours: [] as number[], ws: [] as number[], help: [] as number[], node: [] as number[] }
  for (let i = 0; i < repetitions; i++) {
    times.ours.push(measureImportMs('telepathine', dir))
    if (args.includesSystem('ws')) times.ws.push(measureImportMs('ws', rivals))
    times.help.push(measureProcessRunMs('node_modules/telepathine/dist/lib/cli/main.js', '--help'))
    times.node.push(measureProcessRunMs('--eval', '0'))
  }
  report(
    'install',
    [
      {
        name: 'disk space with all dependencies',
        unit: 'MB',
        ours: summarize([diskUsageMB(join(dir, 'node_modules'))]),
        rivals: {
          ws: args.includesSystem('ws') ? summarize([diskUsageMB(join(rivals, 'node_modules/ws'))]) : undefined,
        },
      },
      {
        name: 'import in a new process',
        unit: 'ms',
        ours: summarize(times.ours),
        rivals: { ws: summarize(times.ws) },
      },
      {
        name: 'telepathine --help',
        unit: 'ms',
        ours: summarize(times.help),
      },
      { name: 'a Node.js process that does nothing', unit: 'ms', ours: summarize(times.node) },
    ],
    args,
  )
} finally {
  rmSync(dir, { recursive: true, force: true })
}
