/** Sums the bytes saved by forced compression across all processes of a run, except those that are killed. */
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs'

const modes = ['unencrypted', 'network key', 'certificates'] as const
export type SecurityMode = (typeof modes)[number]

/**
 * The environment variable with the path of the savings file. `transpile/loader.mjs` forces compression if it is set.
 */
const savingsEnvVar = 'TELEPATHINE_TEST_SAVINGS'

/** Forces compression in the processes that this one starts, and in their children. */
export function forceCompression(savingsFile: string): void {
  writeFileSync(savingsFile, '')
  process.env[savingsEnvVar] = savingsFile
}

export function recordSavings(mode: SecurityMode, bytes: number): void {
  if (bytes > 0) appendFileSync(process.env[savingsEnvVar]!, `${mode}:${bytes}\n`)
}

export function readSavings(): { mode: SecurityMode; bytes: number }[] {
  const records = readFileSync(process.env[savingsEnvVar]!, 'utf8')
    .split('\n')
    .map((line) => line.split(':'))
  return modes.map((mode) => ({
    mode,
    bytes: records.reduce((sum, [each, bytes]) => (each === mode ? sum + Number(bytes) : sum), 0),
  }))
}
