/** Counts the machine instructions between two points of a process, with valgrind's tool cachegrind. */
import { spawnSync } from 'node:child_process'
import { readFileSync, renameSync } from 'node:fs'

/** The command to put before that of the measured process. */
export function cachegrindCommand(file: string): string[] {
  if (spawnSync('valgrind', ['--version']).status !== 0) {
    throw new Error('valgrind must be on the path to count instructions: apt-get install valgrind')
  }
  return ['valgrind', '-q', '--tool=cachegrind', '--cache-sim=no', '--vgdb=no', `--cachegrind-out-file=${file}`]
}

/** Cachegrind writes only at an exit. A fork inherits the counts so far, and exits if its program is missing. */
export function takeReading(file: string, point: 'first' | 'last'): void {
  spawnSync(`${file}.missing`, { stdio: 'ignore' })
  renameSync(file, `${file}.${point}`)
}

export function instructionsBetweenReadings(file: string): number {
  return readInstructionCount(`${file}.last`) - readInstructionCount(`${file}.first`)
}

/** Leaves out V8's optimizing compiler, whose work does not grow with the operations. */
function readInstructionCount(file: string): number {
  let sum = 0
  let isCompiler = false
  for (const line of readFileSync(file, 'utf8').split('\n')) {
    if (line.startsWith('fn=')) isCompiler = line.includes('::compiler::')
    else if (!isCompiler) sum += Number(/^\d+ (\d+)/.exec(line)?.[1] ?? 0)
  }
  return sum
}
