import { execSync } from 'node:child_process'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { DeletionDetector } from '../../lib/files/deletion-detector.js'
import { WatchedTree } from '../../lib/files/watched-tree.js'
import { publicTmpdir } from '../fixtures/temporary.js'
import { emptyFolder } from './fixtures/disk.js'
import { isWindows } from '../fixtures/platform.js'

async function scene(t: Test) {
  const home = await emptyFolder(t, publicTmpdir())
  const run = (command: string) => execSync(command, { cwd: home })
  run('chmod 755 . && mkdir -p in/sub && touch in/top in/sub/x')
  const handlers = { onChange() {}, onRename() {}, onError() {} }
  return { run, start: () => new DeletionDetector(new WatchedTree(join(home, 'in'), true, true, handlers)) }
}

for (const [change, running, restarted] of [
  ['true', 'present', 'present'],
  ['rm in/sub/x', 'absent', 'unknown'],
  ['mv in/sub/x in/sub/y', 'absent', 'absent'],
  ['mv in/sub away', 'absent', 'absent'],
  ['mv in/sub away && touch in/sub', 'absent', 'absent'],
  ['mv in/sub away && mkdir -p in/sub/empty', 'unknown', 'unknown'],
  ['mv in/sub away && mkdir in/sub && touch in/sub/.telepathine-partial-x', 'unknown', 'unknown'],
  ['mv in/sub away && mkdir in/sub && touch in/sub/y', 'absent', 'absent'],
  ['mv in/sub away && ln -s ../away in/sub', 'unknown', 'unknown'],
  ['ln -sf missing in/sub/x && touch in/sub/y', 'unknown', 'unknown'],
  ['mv in away', 'unknown', 'unknown'],
  ['mv in away && mkdir in', 'unknown', 'unknown'],
] as const) {
  t.test(`after "${change}", sub/x is ${running}, or ${restarted} after a restart`, { skip: isWindows }, async (t) => {
    const { run, start } = await scene(t)
    const presence = start()
    presence.observe('sub/x')
    run(change)
    t.strictSame([presence.observe('sub/x').kind, start().observe('sub/x').kind], [running, restarted])
    const isListed = (await start().listNames('')).some((name) => ['/', 'sub/', 'sub/x'].includes(name))
    t.equal(isListed, restarted !== 'absent')
  })
}

for (const [mode, listed] of [
  ['000', 'sub/'],
  ['444', 'sub/x'],
] as const) {
  t.test(`doesn't treat the files in a directory with mode ${mode} as deleted`, { skip: isWindows }, async (t) => {
    const { run, start } = await scene(t)
    run(`chmod ${mode} in/sub`)
    const isRoot = process.getuid?.() === 0
    if (isRoot) process.seteuid?.(65_534)
    try {
      t.throws(() => start().observe('sub/x'), { code: 'EACCES' })
      t.ok((await start().listNames('')).includes(listed))
    } finally {
      if (isRoot) process.seteuid?.(0)
      run('chmod 755 in/sub')
    }
  })
}
