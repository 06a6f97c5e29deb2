import { execFile, spawnSync } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import { scriptFile, entryPointUrl, projectRoot, loaderFlags } from '../../fixtures/script.js'
import { socketFolder } from '../fixtures/channels.js'

const hasNamespaces = spawnSync('unshare', ['--net', 'ip', 'link', 'add', 'a', 'type', 'veth']).status === 0
const skip = !hasNamespaces && 'needs network namespaces'

t.test('a server that starts on loopback switches to a network address once there is one', { skip }, async (t) => {
  const network = 'a key for all servers'
  const config = { socketdir: await socketFolder(t), connecttonet: true, network, channels: { control: {} } }
  const file = await scriptFile(
    t,
    `import { execSync } from 'node:child_process'
    import { setTimeout as sleep } from 'node:timers/promises'
    import { NCServer } from '${entryPointUrl('telepathine/netcluster')}'
    execSync('ip link set lo up')
    const server = Object.assign(new NCServer(), { config: ${JSON.stringify(config)} })
    await server.start()
    console.log(server.address)
    execSync('ip link add a type veth peer name b; ip addr add 10.9.9.1/24 dev a; ip link set a up; ip link set b up')
    while (!server.address?.startsWith('10.')) await sleep(20)
    console.log(server.address)
    await server.stop()`,
  )
  const command = ['--net', process.execPath, ...loaderFlags, file]
  const { stdout } = await promisify(execFile)('unshare', command, { cwd: projectRoot, timeout: 25_000 })
  t.match(stdout, /^127\.0\.0\.1:\d+\n10\.9\.9\.1:\d+\n$/)
})
