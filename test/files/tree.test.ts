import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Tree } from '../../lib/files/tree.js'
import { emptyFolder, swap } from './fixtures/disk.js'

t.test('notices a subfolder that is exchanged without an event, until it is scanned again', async (t) => {
  const [root, volume] = [await emptyFolder(t), await emptyFolder(t)]
  for (const name of ['mounted', 'other']) mkdirSync(join(root, name))
  const noticed: string[] = []
  const tree = new Tree(root, true, false, { noticed: (name) => noticed.push(name), renamed() {}, failed() {} })
  tree.base = root
  tree.close()
  await tree.scan('')
  swap(join(root, 'mounted'), volume)
  await tree.noticeMounts()
  await tree.scan('mounted')
  await tree.noticeMounts()
  t.strictSame(noticed, ['mounted'])
})
