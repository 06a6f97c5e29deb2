/** Counts the machine instructions executed between two points in a process, using Valgrind's Cachegrind tool. */
import { spawnSync } from 'node:child_process'
import { readFileSync, renameSync } from 'node:fs'

/** Returns the command prefix that runs a process under Cachegrind. */
export function cachegrindCommand(file: string): string[] {
  if (spawnSync('valgrind', ['--version']).status !== 0) {
    throw new Error('valgrind must be on the path to count instructions: apt-get install valgrind')
  }
  return ['valgrind', '-q', '--tool=cachegrind', '--cache-sim=no', '--vgdb=no', `--cachegrind-out-file=${file}`]
}

/**
 * Saves the instruction counts so far to a file. Cachegrind only writes them when a process exits, so this spawns a
 * nonexistent program: the forked child inherits the counts and exits immediately.
 */
export function saveInstructionCounts(file: string, point: 'first' | 'last'): void {
  spawnSync(`${file}.missing`, { stdio: 'ignore' })
  renameSync(file, `${file}.${point}`)
}

export function instructionsBetweenReadings(file: string): number {
  return readInstructionCount(`${file}.last`) - readInstructionCount(`${file}.first`)
}

/**
 * Sums the instructions in a Cachegrind file. V8's optimizing compiler is excluded, because its work doesn't scale with
 * the number of operations.
 */
function readInstructionCount(file: string): number {
  let sum = 0
  let isCompiler = false
  for (const line of readFileSync(file, 'utf8').split('\n')) {
    if (line.startsWith('fn=')) isCompiler = line.includes('::compiler::')
    else if (!isCompiler) sum += Number(/^\d+ (\d+)/.exec(line)?.[1] ?? 0)
  }
  return sum
}
