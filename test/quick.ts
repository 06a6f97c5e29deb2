/**
 * Runs the quick tests of the given directories in this process, because most files finish faster than a process can
 * start. With `--long`, it runs the long cases in those files instead.
 *
 * ```sh
 * node --import tsx test/quick.ts [--long] gossip maps
 * ```
 */
import { pathToFileURL } from 'node:url'
import { parseArgs } from 'node:util'
import { enableSelfCheckFromEnv } from '../lib/common/self-check.js'
import { resetWarnings } from '../lib/common/warnings.js'
import { fileTimeoutMs } from './fixtures/limits.js'
import { fileMarker } from './runner/report.js'
import { getTopLevelDir, hasLongCases, quickFiles, testEnv, projectRoot } from './runner/suites.js'
import { t } from './runner/tap.js'

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { long: { type: 'boolean', default: false } },
})
// The runner lists its selection in the environment, because tap names fixture directories after the arguments.
const selected = process.env['TELEPATHINE_TEST_FILES']?.split('\n') ?? quickFiles()
delete process.env['TELEPATHINE_TEST_FILES']
const candidates = values.long ? selected.filter(hasLongCases) : selected
const files = (positionals.length > 0 ? positionals : ['nothing']).flatMap((folder) => {
  const found = candidates.filter((file) => getTopLevelDir(file) === folder)
  if (found.length === 0) throw new Error(`an argument must be a folder of test/ that has such tests, got ${folder}`)
  return found
})
// A static import would load tap before `runner/tap.ts` does.
const { longCases } = await import('./fixtures/long.js')
longCases.areOn = t.runOnly = values.long
Object.assign(process.env, testEnv)
if (!values.long) process.env['TELEPATHINE_RELEASES'] = 'none'
enableSelfCheckFromEnv()

for (const file of files) {
  t.setTimeout(fileTimeoutMs)
  resetWarnings()
  t.comment(`${fileMarker}${file}`)
  await import(new URL(file, pathToFileURL(`${projectRoot}/`)).href).catch((error: unknown) =>
    t.error(error, 'the file loads'),
  )
  while (!t.idle) await new Promise((resolve) => t.once('idle', resolve))
}
