import { stat } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { hasChangedSince } from '../../../lib/apps/bundle/fingerprint.js'
import { tempFolder } from '../fixtures/archive.js'
import { writeFiles } from '../fixtures/hosts.js'

t.test("treats a package written in the same millisecond as the app's start as unchanged", async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, { 'node_modules/tag/index.js': '' })
  const file = join(folder, 'node_modules/tag/index.js')
  const writtenAt = Math.floor((await stat(file)).ctimeMs)
  t.equal(await hasChangedSince([file], join(folder, 'app'), writtenAt), false)
  t.equal(await hasChangedSince([file], join(folder, 'app'), writtenAt - 1), true)
})
