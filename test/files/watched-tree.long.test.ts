import { execFile, spawnSync } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import { scriptFile, entryPointUrl, projectRoot, loaderFlags } from '../fixtures/script.js'
import { emptyFolder } from './fixtures/disk.js'

const mayMount = spawnSync('unshare', ['--mount', 'mount', '-t', 'tmpfs', 'none', '/mnt']).status === 0

for (const [what, source, then] of [
  ['volume', '-t tmpfs none', 'true'],
  ['bind mount', '--bind $(mktemp -d -p .)', 'true'],
  ['volume whose mount point is removed', '-t tmpfs none', 'rmdir'],
  ['volume whose mount point contains a file', '-t tmpfs none', 'mktemp -p'],
]) {
  t.test(
    `unmounting a ${what} doesn't unpublish its files`,
    { skip: !mayMount && 'needs mount namespaces' },
    async (t) => {
      const file = await scriptFile(
        t,
        `import { execSync } from 'node:child_process'
    import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { FileInput, FileSync } from '${entryPointUrl('telepathine/files')}'
    process.chdir(process.argv[2])
    const peer = await new Telepathine(0).start().ready()
    for (const Kind of [FileInput, FileSync]) {
      const volume = Kind.name + '/volume'
      execSync(\`mkdir -p \${volume} && mount ${source} \${volume}\`)
      execSync(\`mkdir \${volume}/sub && touch \${volume}/sub/x\`)
      const share = await new Kind(peer, Kind.name, { settleMS: 5, keyPrefix: Kind.name }).ready()
      share.on('error', ({ code }) => console.log(code)).on('withdrawn', () => console.log('withdrawn'))
      execSync('umount ' + volume + ' && ${then} ' + volume)
      await share.close()
    }
    await peer.stop()`,
      )
      const command = ['--mount', process.execPath, ...loaderFlags, file, await emptyFolder(t)]
      const { stdout } = await promisify(execFile)('unshare', command, { cwd: projectRoot, timeout: 25_000 })
      t.match(stdout, then === 'rmdir' ? /^ERR_STOPPED\n(ERR_DENIED\n)+$/ : /^(ERR_DENIED\n){2,}$/)
    },
  )
}
