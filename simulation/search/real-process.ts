/** One process of `real-stage.ts`. */
import { inspect } from 'node:util'
import { present } from '../release.js'
import type { Happening } from './facts.js'
import { prepare, takeCrossings } from './prepare.js'
import { Program, type Order } from './program.js'
import { sharedTime, type Launch } from './real-stage.js'

process.once('message', ({ setup, address, port }: Launch) => {
  const report = (happening: Happening): void => {
    process.send?.({ at: sharedTime(), by: setup.number, ...happening })
  }
  prepare(setup.world, (error) => report({ is: 'broke', how: 'crash', message: inspect(error) }))
  const program = new Program(setup, {
    release: present,
    port,
    options: { address },
    wall: () => Date.now(),
    after: (ms, run) => void setTimeout(run, ms),
    block: (ms) => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms),
    report,
  })
  process.on('message', (order: Order) => {
    report({ is: 'crossed', counts: takeCrossings() })
    program.obey(order)
  })
})
process.on('disconnect', () => process.exit())
process.send?.('ready')
