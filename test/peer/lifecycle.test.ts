import sinon from 'sinon'
import t from 'tap'
import { Telepathine } from '../../lib/telepathine.js'
import { Simulation } from '../../simulation/simulation.js'
import { Script, scriptFile, entryPointUrl } from '../fixtures/script.js'
import { MemoryTransport, World } from '../fixtures/world.js'

t.test('an interrupted stop({ drainMS }) does not shut the peer down after it has restarted', async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(2_000)
  const [peer, other] = sim.peers as [Telepathine, Telepathine]
  const drained = peer.stop({ drainMS: 60_000 })
  void peer.stop()
  peer.start()
  await sim.run(2_000)
  await drained
  t.equal(await peer.ready(), peer)
  t.strictSame(other.livePeers(), [peer.name])
})

t.test('a failed start causes one unhandled rejection, unless the program handles it', async (t) => {
  const counts = {
    'await peer.start().joined().catch(ignore)': 0,
    'await peer.start().ready().catch(ignore)': 0,
    'peer.joined(); await peer.start().ready().catch(ignore)': 0,
    "peer.on('error', ignore).start().joined()": 0,
    'await host(peer); await peer.start().joined().catch(ignore)': 0,
    'await peer.start().ready().catch(ignore); await peer.start().joined().catch(ignore)': 0,
    'peer.start()': 1,
    'peer.start().joined()': 1,
    'peer.start().joined(); peer.ready()': 1,
    'await host(peer); peer.start()': 1,
    'await peer.start().joined().catch(ignore); peer.start()': 1,
  }
  const holder = await new Telepathine(0).start().ready()
  t.teardown(() => holder.stop())
  const code = `
    import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { AppHost } from '${entryPointUrl('telepathine/apps')}'
    const ignore = () => {}
    const host = (peer) => new AppHost(peer, { data: process.argv[2] }).start()
    const programs = [${Object.keys(counts)
      .map((body) => `async (peer) => { ${body} }`)
      .join()}]
    const counts = []
    process.on('unhandledRejection', () => counts[counts.length - 1]++)
    process.on('beforeExit', () => {
      const program = programs.shift()
      if (program === undefined) return
      counts.push(0)
      setImmediate(program, new Telepathine(${holder.port}))
    })
    process.on('exit', () => console.log(JSON.stringify(counts)))`
  const script = new Script(t, await scriptFile(t, code), [t.testdir()])
  t.equal(await script.ended, 0)
  t.strictSame(JSON.parse(script.stdout), Object.values(counts))
})

t.test('after a failed start, ready() resolves if an error listener restarts the peer', async (t) => {
  const world = new World(1)
  const transport = new MemoryTransport(world)
  sinon.stub(transport, 'open').callThrough().onFirstCall().rejects(new Error('port in use'))
  const peer = world.peer(9_000, [], { transport })
  peer.on('error', () => peer.start())
  await t.rejects(peer.start().ready(), { message: 'port in use' })
  await world.run(100)
  t.equal(await peer.ready(), peer)
  await world.stop()
})
