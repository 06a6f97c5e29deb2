import type * as peer from 'telepathine'
import type * as apps from 'telepathine/apps'
import type * as entities from 'telepathine/entities'
import type * as files from 'telepathine/files'
import type * as nanite from 'telepathine/nanite'
import type * as netcluster from 'telepathine/netcluster'
import type * as servent from 'telepathine/servent'
import type * as simulation from 'telepathine/simulation'
import type * as stores from 'telepathine/stores'
import type * as work from 'telepathine/work'

/** The names of the optional fields that don't accept `undefined`. */
type Refusing<T> = T extends unknown
  ? {
      [Name in keyof T]-?: {} extends Pick<T, Name>
        ? Record<Name, undefined> extends Pick<T, Name>
          ? never
          : Name
        : never
    }[keyof T]
  : never

/** Compiles only if every optional field of `T` accepts `undefined`. */
export declare function takesUndefined<T>(...refusing: [Refusing<T>] extends [never] ? [] : [Refusing<T>]): void

// @ts-expect-error: the check can fail
takesUndefined<{ size?: number }>()

takesUndefined<peer.TelepathineOptions | peer.HTTPOptions | peer.PhiOptions | peer.PhiAccrualOptions>()
takesUndefined<peer.SayOptions | peer.StopOptions | peer.StreamOptions | peer.SharedMapOptions>()
takesUndefined<work.DispatcherOptions | work.ServeOptions | work.WithdrawOptions | work.CallErrorDetails>()
takesUndefined<work.CallOptions | work.GatherOptions | work.TagChoice | work.WaitOptions>()
takesUndefined<work.EnqueueOptions | work.ScheduleOptions | work.OutcomeOptions | work.JobsOptions | work.DeadOptions>()
takesUndefined<work.QueueOptions | work.QueueFaults | work.LockOptions | stores.SessionStoreOptions>()
takesUndefined<nanite.AgentOptions | nanite.MapperOptions | nanite.MapperCallbacks | nanite.RequestOptions>()
takesUndefined<nanite.BroadcastOptions | nanite.StopOptions | servent.ServentOptions>()
takesUndefined<entities.EntitiesOptions | entities.EntityCallOptions | entities.ListenOptions>()
takesUndefined<files.FileSyncOptions | files.FileOutputOptions>()
takesUndefined<netcluster.NCAgentOptions>()
takesUndefined<apps.AppHostOptions | apps.StartOptions | apps.DeployOptions>()
takesUndefined<simulation.SimulationOptions | simulation.ConditionChanges>()
