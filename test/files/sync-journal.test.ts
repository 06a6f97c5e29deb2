import { appendFile, readdir, readFile, rm, utimes, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { SyncJournal } from '../../lib/files/sync-journal.js'
import { journalPrefix } from '../../lib/files/name.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { emptyFolder } from './fixtures/disk.js'
import { isWindows } from '../fixtures/platform.js'

const open = (state: string) =>
  SyncJournal.open<{ n: number }>('/some/folder', 'test', state, ({ n }) => n !== undefined)
const fileIn = async (state: string) => join(state, (await readdir(state))[0] as string)

t.test('persists entries in a file of bounded size, and recovers from a truncated line', async (t) => {
  const state = await emptyFolder(t)
  const journal = await open(state)
  await journal.set('gone', { n: 0 })
  for (let n = 0; n < 250; n++) await journal.set('a\nb', { n })
  await journal.set('gone', undefined)
  const file = await fileIn(state)
  t.ok((await readFile(file, 'utf8')).split('\n').length < 110)
  await appendFile(file, '["cut",{"n"')
  await (await open(state)).set('c', { n: 1 })
  t.strictSame(
    [...(await open(state)).entries],
    [
      ['a\nb', { n: 249 }],
      ['c', { n: 1 }],
    ],
  )
})

t.test('reads a journal in format version 1, and rejects newer formats', async (t) => {
  const state = await emptyFolder(t)
  await (await open(state)).set('a', { n: 1 })
  const file = await fileIn(state)
  await writeFile(file, '{"format":1,"folder":"/some/folder"}\n["a",{"n":2}]\n["b",{"n":3}]\n["b"]\n["c",{}]\n')
  t.strictSame([...(await open(state)).entries], [['a', { n: 2 }]])
  await writeFile(file, '{"format":2}\n')
  await t.rejects(open(state), { code: 'ERR_OPTION', message: /must have format 1, got 2/ })
})

t.test("warns once and falls back to memory if the journal can't be stored", async (t) => {
  const state = join(await emptyFolder(t), 'file')
  await writeFile(state, '')
  const warnings = await captureWarnings(async () => {
    const journal = await open(state)
    await journal.set('a', { n: 1 })
    t.strictSame([...journal.entries], [['a', { n: 1 }]])
  })
  t.match(warnings, { length: 1, 0: /stateDirectory/ })
})

t.test('removes a journal only if it is old and its synced directory no longer exists', async (t) => {
  const state = await emptyFolder(t)
  const [gone, there, young] = ['a', 'b', 'c'].map((letter) => journalPrefix + letter) as [string, string, string]
  for (const name of [gone, there, young, 'notes']) {
    await writeFile(join(state, name), JSON.stringify({ folder: name === there ? state : join(state, 'none') }))
    if (name !== young) await utimes(join(state, name), 1, 1)
  }
  await open(state)
  t.strictSame((await readdir(state)).sort(), [there, young, 'notes'])
})

t.test('persists concurrent changes, and rewrites all entries if its file is deleted', async (t) => {
  const state = await emptyFolder(t)
  const journal = await open(state)
  await Promise.all(['a', 'b', 'c'].map((name, n) => journal.set(name, { n })))
  await Promise.all([journal.set('a', undefined), journal.set('b', { n: 5 })])
  t.strictSame(
    [...(await open(state)).entries],
    [
      ['b', { n: 5 }],
      ['c', { n: 2 }],
    ],
  )
  await journal.set('c', { n: 4 })
  await rm(await fileIn(state))
  await journal.set('d', { n: 3 })
  t.strictSame([...(await open(state)).entries.keys()], ['b', 'c', 'd'])
})

t.test("doesn't fall back to the working directory if HOME is empty", { skip: isWindows }, async (t) => {
  const { HOME = '', XDG_STATE_HOME } = process.env
  t.teardown(() => void Object.assign(process.env, { HOME, XDG_STATE_HOME }))
  Object.assign(process.env, { HOME: '', XDG_STATE_HOME: '' })
  const warnings = await captureWarnings(
    async () => void (await SyncJournal.open('/homeless', 'test', undefined, () => true)),
  )
  t.match(warnings, { length: 1, 0: /no home directory/ })
})
