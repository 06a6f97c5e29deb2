/**
 * Runs the quick tests of one folder in this process, because most files take less time than a process takes to start.
 *
 *     node --import tsx test/quick.ts gossip
 */
import { pathToFileURL } from 'node:url'
import t from 'tap'
import { applyChecksVariable } from '../lib/common/self-check.js'
import { fileMark } from './runner/report.js'
import { folderOf, quickFiles, testEnv, top } from './runner/suites.js'

const folder = process.argv[2]
const files = quickFiles().filter((file) => folderOf(file) === folder)
if (files.length === 0) throw new Error(`the argument must be a folder of test/ that has quick tests, got ${folder}`)
Object.assign(process.env, testEnv)
applyChecksVariable()

for (const file of files) {
  // The limit applies to each file, and leaves room for a busy machine.
  t.setTimeout(400_000)
  t.comment(`${fileMark}${file}`)
  await import(new URL(file, pathToFileURL(`${top}/`)).href).catch((error: unknown) => t.error(error, 'the file loads'))
  while (!t.idle) await new Promise((resolve) => t.once('idle', resolve))
}
