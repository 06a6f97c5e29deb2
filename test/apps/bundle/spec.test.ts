import { realpath, symlink } from 'node:fs/promises'
import { join, relative } from 'node:path'
import t from 'tap'
import { checkAppName, findApp } from '../../../lib/apps/bundle/spec.js'
import { tempFolder } from '../fixtures/archive.js'
import { writeFiles } from '../fixtures/hosts.js'

t.test('accepts only app names of the form directory/worker', async (t) => {
  for (const name of ['wordcount/counter', 'a-b/c_d.e', 'A1/2']) t.equal(checkAppName(name), name)
  for (const name of ['', 'a', 'a/b/c', '../b', 'a/..', '.a/b', 'a/.b', 'a/b c', '/a', 'a/', 'a\\\\b/c', 7]) {
    t.throws(() => checkAppName(name), { code: 'ERR_KEY' }, String(name))
  }
})

t.test("finds a worker's file even if the app name omits the extension", async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, { 'a.js': '', 'b.mjs': '', 'c.cjs': '', 'd/index.js': '', a: '' })
  const file = async (name: string) => relative(await realpath(folder), (await findApp(`x/${name}`, folder)).file)
  t.equal(await file('a'), 'a')
  t.equal(await file('a.js'), 'a.js')
  t.equal(await file('b'), 'b.mjs')
  t.equal(await file('c'), 'c.cjs')
  t.equal(await file('d'), join('d', 'index.js'))
  await t.rejects(findApp('x/e', folder), { code: 'ERR_KEY', message: /must contain e, e\.js, \.cjs or \.mjs/ })
  await t.rejects(findApp('x/a', join(folder, 'nothing')), { code: 'ERR_KEY' })
})

t.test('ignores a symlink that points outside the app directory', async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, { 'secret.js': '', 'app/a.js': '' })
  await symlink(join(folder, 'secret.js'), join(folder, 'app/b.js'))
  await symlink('a.js', join(folder, 'app/c.js'))
  await t.rejects(findApp('app/b', join(folder, 'app')), { code: 'ERR_KEY' })
  t.match(await findApp('app/c', join(folder, 'app')), { file: /a\.js$/ })
})

t.test('reads the settings from package.json', async (t) => {
  const folder = await tempFolder(t)
  const config = async (text: string) => {
    await writeFiles(folder, { 'a.js': '', 'package.json': text })
    return (await findApp('x/a', folder)).config
  }
  const usual = { concurrency: 32, queue: 1_024, memoryMB: 512, idleMS: 2_000, serialization: 'json' }
  t.strictSame(await config('{}'), usual)
  t.match(await config('{"telepathine":{"concurrency":1,"idleMS":0}}'), { concurrency: 1, idleMS: 0 })
  const foreign = String.raw`{"author":"J\ufffdrgen","a":"\b","a":12345678901234567890,"telepathine":{"queue":null}}`
  t.strictSame(await config(foreign), usual, 'the fields of other tools are not checked')
  for (const wrong of [
    '{"telepathine":4}',
    '{',
    '{"telepathine":{"concurency":1}}',
    '{"telepathine":{"memoryMB":1}}',
    '{"telepathine":{"serialization":"xml"}}',
    '{"telepathine":{"queue":"1"}}',
  ]) {
    await t.rejects(config(wrong), { code: 'ERR_OPTION', message: /package\.json/ }, wrong)
  }
})
