//! Empties the handle table of a component instance, and makes it number later handles as a new table would.
//!
//! Guest code cannot do this: `resource.drop` needs each handle's type, and a wrong guess traps. The host can, while it
//! lowers an argument and lifts a result. That interface is meant for Wasmtime's derive macros and is not stable, so
//! check this file when you upgrade Wasmtime.

#![expect(unsafe_code, reason = "Wasmtime's traits for lifting and lowering are unsafe")]

use std::mem::MaybeUninit;

use wasmtime::{
    Result, ValRaw, bail,
    component::{
        __internal::{
            CanonicalAbiInfo, InstanceType, InterfaceType, LiftContext, LowerContext,
            wasmtime_environ::component::{TypeResourceTable, TypeResourceTableIndex},
        },
        ComponentType, Lift, Lower,
    },
    ensure,
};

/// The argument and result of the reset function: handles 1 to N, where N exceeds every handle in use since the
/// previous reset. Zero leaves the table alone.
///
/// Lowering fills the free slots with placeholders, and lifting removes all N handles in descending order. Freed slots
/// are reused last in, first out, so the next handles are 1, 2, 3 and so on. The call succeeds only if the table ends
/// up empty: it held at most N handles, and N were removed. No destructor runs; the caller drops the host's resources.
pub(crate) struct HandleRange(pub(crate) u32);

/// The placeholder is the component's last resource type, so its index also tells how many others there are.
fn placeholder_type(ty: InterfaceType) -> Result<TypeResourceTableIndex> {
    let InterfaceType::Own(placeholder) = ty else { bail!("the reset function has the wrong signature") };
    Ok(placeholder)
}

// SAFETY: an `own` handle is one 32-bit value.
unsafe impl ComponentType for HandleRange {
    type Lower = ValRaw;

    const ABI: CanonicalAbiInfo = CanonicalAbiInfo::SCALAR4;
    const MAY_REQUIRE_REALLOC: bool = false;

    fn typecheck(ty: &InterfaceType, _: &InstanceType<'_>) -> Result<()> {
        placeholder_type(*ty).map(drop)
    }
}

// SAFETY: success always initializes the destination.
unsafe impl Lower for HandleRange {
    fn linear_lower_to_flat<T>(
        &self,
        context: &mut LowerContext<'_, T>,
        ty: InterfaceType,
        destination: &mut MaybeUninit<ValRaw>,
    ) -> Result<()> {
        if self.0 > 0 {
            let (placeholder, limit) = (placeholder_type(ty)?, context.store.max_component_handles());
            context.store.set_max_component_handles(self.0 as usize);
            let inserted = std::iter::from_fn(|| context.guest_resource_lower_own(placeholder, 0).ok()).count();
            context.store.set_max_component_handles(limit);
            ensure!(inserted > 0, "the instance has more handles than the host has resources");
        }
        destination.write(ValRaw::u32(self.0));
        Ok(())
    }

    fn linear_lower_to_memory<T>(&self, _: &mut LowerContext<'_, T>, _: InterfaceType, _: usize) -> Result<()> {
        bail!("the reset function has no memory")
    }
}

// SAFETY: reads only the 32-bit value that the type declares.
unsafe impl Lift for HandleRange {
    fn linear_lift_from_flat(context: &mut LiftContext<'_>, ty: InterfaceType, source: &ValRaw) -> Result<Self> {
        let (placeholder, types) = (placeholder_type(ty)?, context.types);
        for handle in (1..=source.get_u32()).rev() {
            // An attempt with the wrong type fails without changing the table.
            let is_removed = (0..=placeholder.as_u32())
                .rev()
                .map(TypeResourceTableIndex::from_u32)
                .filter(
                    |ty| matches!(types[*ty], TypeResourceTable::Concrete { instance, .. } if instance.as_u32() == 0),
                )
                .any(|ty| context.guest_resource_lift_own(ty, handle).is_ok());
            ensure!(is_removed, "handle {handle} cannot be removed");
        }
        Ok(Self(source.get_u32()))
    }

    fn linear_lift_from_memory(_: &mut LiftContext<'_>, _: InterfaceType, _: &[u8]) -> Result<Self> {
        bail!("the reset function has no memory")
    }
}
