import { constants, readFileSync, statSync } from 'node:fs'
import files, { type FileHandle } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { stub } from 'sinon'
import t, { type Test } from 'tap'
import { createDurableFile } from '../../../lib/common/disk/durable-file.js'
import { isWindows } from '../../fixtures/platform.js'

/** Stubs `open()` from node:fs/promises so that the given methods of its file handles reject. */
function openWithout(t: Test, ...methods: (keyof FileHandle)[]) {
  const { open } = files
  const opened = stub(files, 'open').callsFake(async (...values) => {
    const denied = methods.map((name) => [name, () => Promise.reject(new Error(`no ${String(name)}`))])
    return Object.assign(await open(...values), Object.fromEntries(denied) as object)
  })
  syncBuiltinESMExports()
  t.teardown(() => {
    opened.restore()
    syncBuiltinESMExports()
  })
  return opened
}

async function writesAll(t: Test): Promise<void> {
  const path = join(t.testdir(), 'file')
  for (const [flags, text] of [
    ['wx', 'the longer text'],
    ['w', 'text'],
  ] as const) {
    const file = await createDurableFile(path, flags, 0o600)
    await file.chmod(0o664)
    await file.writeFile(text)
    await file.utimes(5, 7.25)
    await file.sync()
    await file.close()
  }
  const { mode, mtimeMs } = statSync(path)
  t.strictSame([readFileSync(path, 'utf8'), mtimeMs], ['text', 7_250])
  if (!isWindows) t.equal(mode & 0o777, 0o664)
  await t.rejects(createDurableFile(path, 'wx', 0o600), { code: 'EEXIST' })
}

t.test("writes content, mode and mtime even with the limited file handles of Yarn Plug'n'Play", async (t) => {
  openWithout(t, 'sync', 'utimes')
  await writesAll(t)
})

t.test('under the Node.js permission model, files are opened with O_SYNC', async (t) => {
  Object.assign(process, { permission: {} })
  t.teardown(() => void Reflect.deleteProperty(process, 'permission'))
  const opened = openWithout(t, 'sync', 'utimes', 'chmod', 'chown')
  await writesAll(t)
  if (!isWindows) t.equal(Number(opened.firstCall.args[1]) & constants.O_SYNC, constants.O_SYNC)
})
