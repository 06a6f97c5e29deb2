import type { Command } from 'commander'
import { waitForAbort, createInterruptSignal } from '../common/shutdown.js'
import { setOutputRole } from '../common/stdio.js'

/** Adds the `demo` command, which runs a cluster of five processes on this machine and prints what happens. */
export function demo(program: Command): void {
  program
    .command('demo')
    .description('run a demo cluster of five peers on this machine')
    .option('--stay', 'keep the cluster running until you press Ctrl-C')
    .action(async (options: { stay?: boolean }) => runDemoCommand(options.stay ?? false))
}

async function runDemoCommand(stay: boolean): Promise<void> {
  if (stay) setOutputRole('log')
  const [{ DemoCluster }, { Screen }, { runDemo }] = await Promise.all([
    import('../demo/cluster.js'),
    import('../demo/screen.js'),
    import('../demo/story.js'),
  ])
  const cluster = new DemoCluster()
  const screen = new Screen(process.stdout)
  const interrupted = waitForAbort(createInterruptSignal()).then(() => 'interrupted' as const)
  try {
    const ending = await Promise.race([runDemo(cluster, screen, stay), interrupted])
    if (ending === 'interrupted') throw new Error('interrupted')
    if (!stay) return
    await interrupted
    screen.line('\nstopping')
  } finally {
    await cluster.stop()
  }
}
