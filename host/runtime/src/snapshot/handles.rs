//! Empties the handle table of a component instance, and makes it number later handles as a new table would. A
//! workflow's function can get its handles back afterwards.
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

impl HandleRange {
    /// Each handle refers to a resource of its own, and both tables reuse free slots before they grow.
    pub(crate) fn for_resources(peak: u32) -> Self {
        Self(if peak == 0 { 0 } else { peak + 1 })
    }
}

struct Handle {
    number: u32,
    ty: TypeResourceTableIndex,
    resource: u32,
}

/// As the result for a [`HandleRange`], it empties the table too, and lists the handles that were in use, in descending
/// order. As an argument, it puts them back into the empty table, with placeholders in the gaps.
#[derive(Default)]
pub(crate) struct HandleList(Vec<Handle>);

impl HandleList {
    /// Their indices in the host's table.
    pub(crate) fn resources(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|handle| handle.resource)
    }

    /// The same handles for other resources, which are given in the order of [`Self::resources`].
    pub(crate) fn with_resources(&self, resources: Vec<u32>) -> Self {
        Self(self.0.iter().zip(resources).map(|(handle, resource)| Handle { resource, ..*handle }).collect())
    }

    pub(crate) fn highest_number(&self) -> u32 {
        self.0.first().map_or(0, |handle| handle.number)
    }
}

/// The result for a [`HandleList`], which frees the gaps.
pub(crate) struct RemovedPlaceholders;

/// The placeholder is the component's last resource type, so its index also tells how many others there are.
fn placeholder_type(ty: InterfaceType) -> Result<TypeResourceTableIndex> {
    let InterfaceType::Own(placeholder) = ty else { bail!("the reset function has the wrong signature") };
    Ok(placeholder)
}

macro_rules! impl_component_type {
    ($($name:ty),*) => {$(
        // SAFETY: an `own` handle is one 32-bit value.
        unsafe impl ComponentType for $name {
            type Lower = ValRaw;

            const ABI: CanonicalAbiInfo = CanonicalAbiInfo::SCALAR4;
            const MAY_REQUIRE_REALLOC: bool = false;

            fn typecheck(ty: &InterfaceType, _: &InstanceType<'_>) -> Result<()> {
                placeholder_type(*ty).map(drop)
            }
        }
    )*};
}

impl_component_type!(HandleRange, HandleList, RemovedPlaceholders);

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

// SAFETY: success always initializes the destination.
unsafe impl Lower for HandleList {
    fn linear_lower_to_flat<T>(
        &self,
        context: &mut LowerContext<'_, T>,
        ty: InterfaceType,
        destination: &mut MaybeUninit<ValRaw>,
    ) -> Result<()> {
        let placeholder = placeholder_type(ty)?;
        let mut last = 0;
        for handle in self.0.iter().rev() {
            for _ in last + 1..handle.number {
                context.guest_resource_lower_own(placeholder, 0)?;
            }
            last = context.guest_resource_lower_own(handle.ty, handle.resource)?;
            ensure!(last == handle.number, "handle {} was put back as {last}", handle.number);
        }
        destination.write(ValRaw::u32(last));
        Ok(())
    }

    fn linear_lower_to_memory<T>(&self, _: &mut LowerContext<'_, T>, _: InterfaceType, _: usize) -> Result<()> {
        bail!("the reset function has no memory")
    }
}

// SAFETY: reads only the 32-bit value that the type declares.
unsafe impl Lift for HandleRange {
    fn linear_lift_from_flat(context: &mut LiftContext<'_>, ty: InterfaceType, source: &ValRaw) -> Result<Self> {
        HandleList::linear_lift_from_flat(context, ty, source).map(|_| Self(source.get_u32()))
    }

    fn linear_lift_from_memory(_: &mut LiftContext<'_>, _: InterfaceType, _: &[u8]) -> Result<Self> {
        bail!("the reset function has no memory")
    }
}

// SAFETY: reads only the 32-bit value that the type declares.
unsafe impl Lift for HandleList {
    fn linear_lift_from_flat(context: &mut LiftContext<'_>, ty: InterfaceType, source: &ValRaw) -> Result<Self> {
        let (placeholder, types) = (placeholder_type(ty)?, context.types);
        let mut handles = Vec::new();
        for number in (1..=source.get_u32()).rev() {
            // An attempt with the wrong type fails without changing the table.
            let removed = (0..=placeholder.as_u32())
                .rev()
                .map(TypeResourceTableIndex::from_u32)
                .filter(
                    |ty| matches!(types[*ty], TypeResourceTable::Concrete { instance, .. } if instance.as_u32() == 0),
                )
                .find_map(|ty| Some((ty, context.guest_resource_lift_own(ty, number).ok()?.0)));
            let Some((ty, resource)) = removed else { bail!("handle {number} cannot be removed") };
            if ty != placeholder {
                handles.push(Handle { number, ty, resource });
            }
        }
        Ok(Self(handles))
    }

    fn linear_lift_from_memory(_: &mut LiftContext<'_>, _: InterfaceType, _: &[u8]) -> Result<Self> {
        bail!("the reset function has no memory")
    }
}

// SAFETY: reads only the 32-bit value that the type declares.
unsafe impl Lift for RemovedPlaceholders {
    fn linear_lift_from_flat(context: &mut LiftContext<'_>, ty: InterfaceType, source: &ValRaw) -> Result<Self> {
        let placeholder = placeholder_type(ty)?;
        for number in (1..source.get_u32()).rev() {
            // This fails for the function's handles, which stay.
            _ = context.guest_resource_lift_own(placeholder, number);
        }
        Ok(Self)
    }

    fn linear_lift_from_memory(_: &mut LiftContext<'_>, _: InterfaceType, _: &[u8]) -> Result<Self> {
        bail!("the reset function has no memory")
    }
}
