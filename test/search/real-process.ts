/** The child process that `real-stage.ts` forks for each peer. */
import { inspect } from 'node:util'
import { present } from '../../simulation/release.js'
import type { FactData } from './facts.js'
import { applyGlobalSettings, takeThresholdCounts } from './prepare.js'
import { SearchProgram, type OperatorCommand } from './program.js'
import { sharedTime, type LaunchMessage } from './real-stage.js'

process.once('message', ({ setup, address, port }: LaunchMessage) => {
  const report = (data: FactData): void => {
    process.send?.({ at: sharedTime(), by: setup.number, ...data })
  }
  applyGlobalSettings(setup.world, (error) => report({ is: 'broke', how: 'crash', message: inspect(error) }))
  const program = new SearchProgram(setup, {
    release: present,
    port,
    options: { address },
    wall: () => Date.now(),
    after: (ms, run) => void setTimeout(run, ms),
    block: (ms) => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms),
    report,
  })
  process.on('message', (order: OperatorCommand) => {
    report({ is: 'crossed', counts: takeThresholdCounts() })
    program.execute(order)
  })
})
process.on('disconnect', () => process.exit())
process.send?.('ready')
