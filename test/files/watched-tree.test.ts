import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { WatchedTree } from '../../lib/files/watched-tree.js'
import { emptyFolder, swap } from './fixtures/disk.js'

t.test('detectMounts() reports a silently swapped subdirectory, but not again after a rescan', async (t) => {
  const [root, volume] = [await emptyFolder(t), await emptyFolder(t)]
  for (const name of ['mounted', 'other']) mkdirSync(join(root, name))
  const noticed: string[] = []
  const tree = new WatchedTree(root, true, false, {
    onChange: (name) => noticed.push(name),
    onRename() {},
    onError() {},
  })
  tree.realRoot = root
  tree.close()
  await tree.scan('')
  swap(join(root, 'mounted'), volume)
  await tree.detectMounts()
  await tree.scan('mounted')
  await tree.detectMounts()
  t.strictSame(noticed, ['mounted'])
})
